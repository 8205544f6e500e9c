"""Says for `balancer status` why a pool buffers. `balancer.proxy.upstream.buffering` has the rules."""

from typing import Final

from balancer.admin.status import BY_DEFAULT
from balancer.config import model
from balancer.proxy.upstream.backend_kinds import Kind, kind_of_pool

_WRITTEN: Final = "the file says so"
_FASTCGI: Final = "the pool uses FastCGI"
_CAUSES: Final = {
    Kind.SILENTLY_CLOSING: "backends close each connection",
    Kind.CLOSING: "backends close each connection",
    Kind.GUNICORN: "backends run gunicorn",
}


def describe(pool: model.Pool, kinds: list[Kind]) -> tuple[str, str]:
    """Return why the requests and the responses of a pool with backends of `kinds` are buffered, or "" if not."""
    requests = responses = ""
    if pool.buffer_requests is not None:
        requests = _WRITTEN
    elif pool.buffer_requests_is_auto:
        requests = _FASTCGI if pool.fastcgi is not None else _CAUSES.get(kind_of_pool(kinds), "")
    if pool.buffer_responses is not None:
        responses = BY_DEFAULT if pool.buffer_responses == "auto" else _WRITTEN
    return requests, responses
