"""The wire formats. Nothing here does I/O.

- `http1` reads and writes heads and bodies. Heads have this form everywhere in the balancer, whatever their protocol.
- `http2` has frames, streams and compressed heads, and `fastcgi` the records and responses of php-fpm.
- `grpc` has calls and their statuses, and `grpc_web` translates the calls of browsers.
- `compression` has the content codings, and `logins` the tokens and cookies of `jwt` and `oidc`.
"""
