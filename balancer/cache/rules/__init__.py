"""The rules of a shared HTTP cache (RFC 9111, 9213, 9211 and 5861), as decision code without I/O or clock.

- `keys`: whether a request may use the cache, under which key, and which response fits it (Vary).
- `fingerprint`: the part of a key that stands for the settings of the route.
- `logins`: which names of fields, cookies and parameters count as a login.
- `storing`: whether a response may be stored, and for how long. `directives` reads its fields.
- `stored`: the head of a stored response, and when clients may get it.
- `validation`: the request that fetches or validates a response, and the head after a 304.
- `selection`: the part of a stored response that a client gets (conditions and ranges).
- `urls`: the URL part of a key. Purges and unsafe requests remove responses by this URL.
- `cache_status`: the field that shows what the cache did.

Invariant: a client never gets a response that belongs to another client. If the cache does not understand a response,
it does not store it.
"""
