"""What a health check asks, and which status and text it expects. This is the same for HTTP/1.1 and HTTP/2."""

from typing import Final

from balancer import __version__
from balancer.config.model import HealthCheck

CONTENT_BYTES: Final = 64 * 1024  # the expected text must be within this many bytes from the start of the content
# Statuses with which servers refuse an unknown Host: 400 (Django, ASP.NET), 403 (Rails) and 421 (HTTP/2 servers).
_HOST_UNKNOWN: Final = frozenset({400, 403, 421})
_BODY_METHODS: Final = frozenset({"POST", "PUT", "PATCH"})


class FailedError(Exception):
    """The check failed. The message is the evidence."""


def host_of(check: HealthCheck, backend_host: str) -> str:
    """Return the value of the Host field. A Unix socket has no host, and gets the name that gRPC's clients send."""
    is_ipv6 = backend_host.count(":") > 1
    return check.host or (f"[{backend_host.partition('%')[0]}]" if is_ipv6 else backend_host or "localhost")


def fields_of(check: HealthCheck) -> list[str]:
    """Return the field lines of the request, apart from Host and those of one protocol."""
    lines = [f"{name}: {value}" for name, value in check.headers.items()]
    if not any(name.lower() == "user-agent" for name in check.headers):
        lines.insert(0, f"User-Agent: balancer/{__version__} health check")
    if check.body or check.method in _BODY_METHODS:
        lines.append(f"Content-Length: {len(body_of(check))}")
    return lines


def body_of(check: HealthCheck) -> bytes:
    return check.body.encode("utf-8", "replace")


def judge_status(check: HealthCheck, status: int, backend_host: str) -> None:
    """Raise FailedError unless the check expects `status`."""
    if any(low <= status <= high for low, high in check.expect_status):
        return
    expected = ", ".join(str(low) if low == high else f"{low}-{high}" for low, high in check.expect_status)
    evidence = f"status {status}, expected {expected}"
    if status in _HOST_UNKNOWN and not check.host:
        evidence += f"; it was asked for {backend_host}: if it serves certain names only, write health_check.host"
    raise FailedError(evidence)


class TextSearch:
    """Looks for `expect_text` in content that arrives in pieces."""

    __slots__ = ("_content", "_expected", "_text")

    def __init__(self, expected: str) -> None:
        self._expected = expected
        self._text = expected.encode("utf-8", "replace")
        self._content = bytearray()

    def finds(self, data: bytes) -> bool:
        searched = max(0, len(self._content) - len(self._text) + 1)
        self._content += data
        return self._content.find(self._text, searched, CONTENT_BYTES) >= 0

    @property
    def is_full(self) -> bool:
        return len(self._content) >= CONTENT_BYTES

    def failure(self) -> FailedError:
        where = "first 64 KiB" if self.is_full else f"{len(self._content)} bytes of content"
        return FailedError(f"text {cut(repr(self._expected))} not in the {where}")


def cut(text: str) -> str:
    return text if len(text) <= 80 else f"{text[:77]}..."
