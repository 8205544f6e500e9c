"""The socket layer: cheaper transports for the data path (docs/decisions/0036).

`_layer.c` reads, writes, accepts and encrypts. `extension` loads it, and says what is missing. `opening` leads a new
connection through its `handshake`, and `transports` offers all this to a worker.
"""
