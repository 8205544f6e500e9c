"""The WSGI application of `test_slow_clients.py`."""

import hashlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PIECE = 100_000


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterator[bytes]:
    name = environ["PATH_INFO"].rpartition("/")[2]
    if name == "events":
        start_response("200 OK", [("Content-Type", "text/event-stream")])
        yield b"data: first\n\n"
        while not Path(environ["QUERY_STRING"]).exists():
            time.sleep(0.02)
        yield b"data: second\n\n"
    elif name == "refuse":
        start_response("403 Forbidden", [("Content-Length", "0")])
    elif name == "store":
        Path(environ["QUERY_STRING"]).write_bytes(environ["wsgi.input"].read())
        start_response("204 No Content", [])
    elif name in ("known", "unknown"):
        content = Path("export").read_bytes()
        start_response("200 OK", [("Content-Length", str(len(content)))] if name == "known" else [])
        yield from (content[start : start + PIECE] for start in range(0, len(content), PIECE))
    else:
        digest = hashlib.md5(environ["wsgi.input"].read()).hexdigest().encode()
        start_response("200 OK", [("Content-Length", str(len(digest)))])
        yield digest
