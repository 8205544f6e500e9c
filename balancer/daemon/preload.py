"""Imports the code of workers and the loader, and what a daemon would import late. Then the fork server starts.

Invariant: a worker or loader imports no module of this package, because pip may have replaced the files. Large
libraries that few configurations need are still imported on demand. The supervisor has `held_modules`.
"""

from contextlib import suppress
from importlib import import_module
from typing import Final

from balancer.daemon.processes import worker_process

# The code of workers comes first. It then shares fewer pages with the schema, and a fork copies fewer.
from balancer.daemon.workers import worker_main

# isort: split
from balancer.daemon.loading import loader, loader_main
from balancer.daemon.processes.fork_server import Mains
from balancer.telemetry import standard_streams
from balancer.transport.sockets.layer import extension as socket_layer

# Other modules import these inside of functions, so that commands do not load them.
_ON_DEMAND: Final = (
    "balancer.cluster.peers.hello",
    "balancer.transport.probes.http2_check",
    "balancer.transport.tls.member_tls",
    "ctypes",
    "encodings.idna",
)

for _name in _ON_DEMAND:
    import_module(_name)
if not socket_layer.MISSING:
    import_module("balancer.transport.sockets.layer.transports")
with suppress(ImportError):  # a listener with `http3` reports that the extension is missing
    import_module("balancer.transport.quic._quic")


def _run_worker(orders: str) -> int:
    standard_streams.install()
    return worker_main.main([orders])


MAINS: Final[Mains] = {worker_process.ENTRY: _run_worker, loader.ENTRY: loader_main.main}
