"""The Python function of a route, as a plain structure."""

import posixpath

from balancer.config.model.base import Struct


class Function(Struct, frozen=True, kw_only=True):
    file: str
    name: str
    interpreter: str | None = None  # None means the Python of the balancer
    timeout: float = 5.0
    concurrency: int = 32
    body: int | None = None  # the largest body; None means that the function gets none
    pools: tuple[str, ...] = ()
    values: dict[str, str] = {}  # texts with values of the request, by their names in `Request.values`

    @property
    def label(self) -> str:
        return f"{posixpath.basename(self.file)}:{self.name}"

    @property
    def key(self) -> str:
        """Routes with the same key share a process. Under this key, a generation's files have its socket's path."""
        return f"python:{self.file}:{self.name}:{self.interpreter}:{self.timeout}:{self.concurrency}"
