"""A WSGI application that keeps its sessions in memory, and fails the share FAILS of its pages.

A session's id begins with INSTANCE, which is new at each start of a server.
"""

import os
import socket
import time
from collections.abc import Callable
from http.cookies import SimpleCookie
from random import Random
from typing import Any
from uuid import uuid4

REPORT_SECONDS = 0.5

_sessions: set[str] = set()
_rng = Random(os.environ.get("INSTANCE"))


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    environ["wsgi.input"].read()
    status = _fault(environ) or _serve(environ)
    instance = os.environ["INSTANCE"]
    fields = [("Content-Length", str(len(instance)))]
    if environ["PATH_INFO"] == "/shop/login" and status == "200 OK":
        session = f"{instance}-{uuid4()}"
        _sessions.add(session)
        fields.append(("Set-Cookie", f"session={session}; Path=/"))
    start_response(status, fields)
    return [instance.encode()]


def _fault(environ: dict[str, Any]) -> str | None:
    if environ["PATH_INFO"] == "/healthz" or _rng.random() >= float(os.environ["FAILS"]):
        return None
    if _rng.random() < 0.2:
        environ["gunicorn.socket"].shutdown(socket.SHUT_RDWR)
        raise StopIteration  # gunicorn then closes the connection without a response
    return _rng.choice(["500 Internal Server Error", "503 Service Unavailable"])


def _serve(environ: dict[str, Any]) -> str:
    path = environ["PATH_INFO"]
    if path.endswith("/broken"):
        return "500 Internal Server Error"
    time.sleep(REPORT_SECONDS if "/report" in path else 0.01)
    if path.startswith("/shop/account/"):
        cookie = SimpleCookie(environ.get("HTTP_COOKIE", "")).get("session")
        if cookie is None or cookie.value not in _sessions:
            return "401 Unauthorized"
    return "200 OK"
