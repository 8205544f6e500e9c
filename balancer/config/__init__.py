"""The configuration file: `load` turns its text into a `Config`, or into a list of all its problems.

The text passes through these folders:

- `reading`: YAML, encodings and included files, with the position of each value.
- `schema`: the keys that users may write, and the forms of their values.
- `checks`: the rules for settings that must fit together.
- `model`: the result, as plain structures. `convert` makes them.
- `guarded_paths`: what the access rules of the result protect, and whether an open route delivers that too.
- `excerpt`: for a reload, takes only the routes and pools that an edit can affect through these steps.
- `hints`: frequent mistakes, and the advice that messages give for them.

A section such as `rate_limits` has a module of the same name in `schema`, `model` and `checks`. `diff` describes the
changes of a reload, and `renames` finds its renamed pools and backends.
"""
