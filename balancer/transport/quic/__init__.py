"""HTTP/3 for clients, over the system's ngtcp2, nghttp3 and GnuTLS.

`server` serves one UDP socket, and `_quic.pyi` describes its connections. `steering` keeps each connection at its
socket. `libraries` loads what they need. The first lines of `_quic.c` list the parts of the extension.
"""
