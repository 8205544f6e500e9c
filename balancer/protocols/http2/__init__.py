"""The frames, streams and compressed heads of HTTP/2. Nothing here does I/O.

The interface is `session`. The protocol is in `_session.c`, whose first lines list its parts. `misuse` decides which
clients misuse the protocol. `client_session` and `_client.c` are the other side, towards backends.
"""
