"""The selection of a route for each request, and the changes that the route makes. Decisions only, no I/O.

- `table` finds the route, and `match` tests its conditions. `named_parts` tests fields.
- `readings` lists the ways in which backends read a path, and `parameters` has the rule for semicolons.
- `guards`, `path_guards`, `file_guards`, `method_guards`, `spellings` and `original_urls` keep a request from reaching
  a guarded page by another route.
- `values` inserts values of the request into texts, and `lookup_tables` has the tables for `{map.NAME}`.
- `header_editor` changes header fields. `edits`, `host_edits` and `late_edits` choose the changes of a request.
- `cors` decides which pages of other origins may read responses.
- `preflight_routes` finds the route of the request that a CORS preflight announces.
- `backend_urls` translates redirects and cookies of backends.
- `error_pages` chooses pages for errors.
- `rate_limits` decides whether a request may pass.
- `networks` tests addresses, and `sign_in` writes the redirect to a login service.
"""
