"""TLS with clients, backends and members.

- `contexts` makes contexts from the configuration. `listener_context` and `session_tickets` are for clients, and
  `member_tls` is for the cluster.
- `client_hello` reads the server name of a client, and `handshake_queue` limits the handshakes in progress.
- `key_pairs`, `x509` and `client_certificate` read certificates. `certificate_authority` makes those of a cluster.
"""
