"""The files of the dashboard: its page at `/`, and its scripts, styles and icon below `/dashboard/`.

The files are read when this module is imported. Reading them later would be unsafe: another version may have replaced
the package, or the daemon may have lost the right to read the files.

Invariant: no file contains data of the daemon, so no file needs the token.
"""

from pathlib import Path

from balancer.transport.api.http_server import Request, Response

_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
_POLICY = (
    "default-src 'none'",
    *(f"{kind}-src 'self'" for kind in ("script", "style", "img", "connect")),
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",  # another site must not put its own content over the buttons
    "require-trusted-types-for 'script'",  # the browser then refuses to parse a string as HTML
)
_HEADERS = (
    ("content-security-policy", "; ".join(_POLICY)),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-cache"),  # after an upgrade, a browser must not mix the files of two versions
)


def _read(folder: Path) -> dict[str, Response]:
    """Return the response for each path."""
    return {
        "/" if file.name == "index.html" else f"/dashboard/{file.name}": Response(
            200, file.read_bytes(), _TYPES[file.suffix], _HEADERS
        )
        for file in folder.iterdir()
        if file.suffix in _TYPES
    }


_FILES = _read(Path(__file__).parent)


def page_file(request: Request) -> Response | None:
    """Return the dashboard file that a GET request asks for, or None if the path names no such file."""
    return _FILES.get(request.path)
