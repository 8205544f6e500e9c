"""Reports which optional compiled modules are in use.

`data_path` is true if the data path was compiled from its Python sources. The data path consists of the modules that
every request runs through. In a clone of the repository, these modules are never compiled. Without `http2`, clients can
only use HTTP/1.1. Without `http2_backends`, pools cannot use HTTP/2. HTTP/3 needs `quic`, and also libraries that only
a listener with `http3` loads. If another module is missing, Python code does the same work more slowly.
"""

from importlib.util import find_spec

from balancer import clock
from balancer.protocols.http1 import field_lines, plain_heads
from balancer.protocols.http2 import session
from balancer.routing.rate_limits import shared_counts
from balancer.telemetry import access_line
from balancer.transport.sockets.layer import extension as socket_layer

COMPILED_PARTS = {
    # It is enough to check one module, because either all modules of the data path are compiled, or none.
    "data_path": not clock.__file__.endswith(".py"),
    "plain_heads": plain_heads.COMPILED,
    "field_lines": field_lines.COMPILED,
    "access_line": access_line.COMPILED,
    "rate_limits": shared_counts.COMPILED,
    "socket_layer": not socket_layer.MISSING,
    "socket_layer_tls": not socket_layer.TLS_MISSING,
    "http2": not session.MISSING,
    # These extensions are not loaded here, because most supervisors never need them.
    "http2_backends": not session.MISSING and find_spec("balancer.protocols.http2._client") is not None,
    "datagram_calls": find_spec("balancer.transport.sockets._datagram_calls") is not None,
    "kernel_cache": find_spec("balancer.proxy.files.disk._kernel_cache") is not None,
    "quic": find_spec("balancer.transport.quic._quic") is not None,
}
