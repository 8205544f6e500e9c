"""The settings for FastCGI backends, as plain structures."""

from balancer.config.model.base import Struct


class FastCgi(Struct, frozen=True, kw_only=True):
    """Speak FastCGI with the backends. `root` is the folder with the scripts on the machine of the backends. If it is
    None, the folder in `files` of the route is used.
    """

    root: str | None = None
    index: str = "index.php"
    params: dict[str, str] = {}

    @property
    def index_path(self) -> bytes:
        return b"/" + self.index.lstrip("/").encode("utf-8")
