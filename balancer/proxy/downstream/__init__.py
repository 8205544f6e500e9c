"""The connections of clients: how they begin and end, and how requests come in and responses go out.

Only this folder knows the protocols of clients. All other folders work in the same way for all of them.

- `listeners` accepts connections, and `connection_server` counts them for the limits.
- `handshakes`, `client_handshake`, `proxy_headers` and `protocol_choice` are the steps before the first request.
- `client_connection` is the part of a connection that does not depend on its protocol.
- `downstream` is a connection of HTTP/1.1.
- `http2_connection` and `http3_connection` are each a `multiplexed_connection`. Its `stream_table` has an
  `http2_stream` for each request. The frames are in `balancer/protocols/http2/`.
- `http3_transport` is a connection of QUIC, and `http3_ports` has the UDP sockets.
- `tcp_connection` is a connection to a TCP listener, and `tcp_exchange` connects it to a backend.
- `departed_client` stands in for a client that has left before the backend had its buffered upload.
- `idle_connections` closes idle connections to make room for new clients.
- `request_turns` shares the event loop among connections with many requests.
- `busiest_clients` finds the client that floods a listener with requests.
- `floods` reports clients that misuse HTTP/2, and `unread_responses` limits the memory for responses.
- `refused_requests` answers requests that cannot be read.
- `retired_generations` keeps parts of old configurations as long as connections need them.
"""
