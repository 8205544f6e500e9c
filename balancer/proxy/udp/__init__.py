"""UDP: datagrams from clients to backends and back. Nothing is queued, and each dropped datagram is counted.

- `ports` has the listening sockets of a worker. A `port` reads one of them, and keeps its table of sessions.
- A `session` is the traffic of one client, or one query. Its `choice` asks `Failover` for a backend.
- A `udp_attempt` is the connected socket of a session to one backend.
- `handover` passes sessions to the next worker that reads the port.
- `plan` has the settings of a listener, and `session_report` counts and logs sessions.
"""
