"""A WSGI application for gunicorn. It answers with its VERSION and the body, and echoes short WebSocket messages."""

import os
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha1
from socket import MSG_WAITALL, SHUT_RDWR, socket
from typing import Any


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    if key := environ.get("HTTP_SEC_WEBSOCKET_KEY"):
        _echo(environ["gunicorn.socket"], key)
        raise StopIteration  # gunicorn then closes the connection without a response
    body = b"%b %b" % (os.environb[b"VERSION"], environ["wsgi.input"].read())
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def _echo(sock: socket, key: str) -> None:
    accept = b64encode(sha1(f"{key}258EAFA5-E914-47DA-95CA-C5AB0DC85B11".encode()).digest())
    fields = b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " + accept
    sock.sendall(b"HTTP/1.1 101 Switching Protocols\r\n%b\r\n\r\n" % fields)
    while head := sock.recv(6, MSG_WAITALL):
        masked = sock.recv(head[1] & 0x7F, MSG_WAITALL)
        sock.sendall(bytes([head[0], len(masked), *(byte ^ head[2 + at % 4] for at, byte in enumerate(masked))]))
    sock.shutdown(SHUT_RDWR)
