"""Connections to backends. Only this folder knows the protocols of backends, and touches their transports.

- `pool` opens the connections to one backend, keeps idle ones, and hands out streams.
- `upstream` is a connection that carries one stream at a time. `http1`, `fastcgi` and `tcp` are its protocols.
- `http2` is a connection that many streams share, and `http2_pool` has such connections.
- `fastcgi_parameters` describes a request to a script, and `script_errors` logs what the script complains about.
- `login_connections` keeps the connections that belong to one client, and `requested_names` finds those for one host.
- `stale_connections` decides whether a lost connection is a failure.
- `small_reads` limits how much is read for a client that does not read.
"""
