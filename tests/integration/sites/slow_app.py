"""The WSGI application of `test_slow_clients.py`."""

import hashlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

PIECE = 100_000


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterator[bytes]:
    name = environ["PATH_INFO"].rpartition("/")[2]
    if name in ("events", "html"):
        start_response("200 OK", [("Content-Type", "text/event-stream" if name == "events" else "text/html")])
        yield b"data: first\n\n"
        while not Path(environ["QUERY_STRING"]).exists():
            time.sleep(0.02)
        yield b"data: second\n\n"
    elif name == "echo":
        environ["wsgi.input"].read(100)
        start_response("200 OK", [("Content-Type", "text/plain")])
        yield b"<got a part>"
        environ["wsgi.input"].read()
        yield b"<got all>"
    elif name == "script":
        start_response("200 OK", [("Content-Length", str(2**20))])
        yield Path("export").read_bytes()[: 2**20]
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
        if name == "tidy":
            time.sleep(0.02)
