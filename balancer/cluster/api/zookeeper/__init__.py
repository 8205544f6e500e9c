"""ZooKeeper's protocol for clients, on the tree of the replicated state.

The `port` accepts connections. A `connection` reads messages and keeps the order of the replies, and its `session`
does the handshake, the logins and the writes. `reads` are answered from this member's state, and set `watches`. `wire`
has the encoding, and `words` the four-letter words for monitoring.
"""
