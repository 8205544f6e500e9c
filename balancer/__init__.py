"""balancer: a Layer-7 (HTTP) load balancer."""

import os

from balancer.extension_guard import leave_out

__version__: str


def __getattr__(name: str) -> str:
    """Return `__version__`. The version is determined on demand, because that may need a call of git."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from balancer.version import version

    return version()


leave_out(os.path.dirname(os.path.abspath(__file__)))
