"""Listening sockets and accepted connections.

`listening` opens sockets, `acceptor` accepts their connections, and `connection_balancing` spreads these over the
workers. `transports` chooses between the socket layer (`layer`) and `loop_transports`. `salvage` reads what
the latter leave unread at a reset, and `lingering` ends a connection behind its data.

`proxy_protocol` reads and writes PROXY headers. `socket_state` asks the kernel about a connection, and `linux`
has the system calls that some builds of Python lack.
"""
