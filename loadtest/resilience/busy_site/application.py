"""The WSGI application. A request sleeps for the seconds in its query, so the capacity does not depend on the CPU."""

import time
from collections.abc import Callable, Mapping


def application(environ: Mapping[str, str], start_response: Callable[..., object]) -> list[bytes]:
    time.sleep(float(environ["QUERY_STRING"] or 0))
    start_response("200 OK", [("Content-Length", "2")])
    return [b"ok"]
