"""The small HTTP/1.1 server and client of the admin API and the coordination API. Start with `http_server`.

The server can pass connections with HTTP/2 to another protocol, such as `grpc_refusal`.
`public_server` is its variant for the metrics port.
"""
