"""Connections, processes and timers, without knowledge of routes or pools.

- `sockets`: listening sockets, and what the kernel knows about a connection.
- `tls`: contexts, certificates and session tickets.
- `api`: the small HTTP server and client of our own APIs.
- `probes`: health checks of backends.
- `ipc`: messages and memory between processes.
- `scheduling`: timeouts, and fair turns in the event loop.
"""
