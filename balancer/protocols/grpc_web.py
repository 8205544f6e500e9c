"""Translates between gRPC-Web, which browsers can speak, and gRPC (doc/PROTOCOL-WEB.md of grpc/grpc).

Both have the same messages: a byte of flags, a length of four bytes, and the content. gRPC-Web has other content types,
and its trailers are the last message of the body. With the content type `application/grpc-web-text`, the body is
base64, with padding wherever the sender has flushed.

Invariant: each part of a body is translated at once. Only up to three characters of base64 wait for the next part.
"""

import re
from binascii import a2b_base64, b2a_base64
from typing import Final

from balancer.errors import BAD_GRPC_WEB, ProtocolError
from balancer.protocols import grpc
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import CHUNKED, RequestHead, ResponseHead

_PREFIX_BYTES: Final = 5  # of a message: its flags and its length
_TRAILERS_FLAG: Final = b"\x80"
_TYPE_END: Final = rb"(?=[+; \t\r]|\Z)"
_WEB_TYPE: Final = re.compile(rb"\r\ncontent-type:[ \t]*application/grpc-web(-text)?" + _TYPE_END, re.IGNORECASE)
_GRPC_TYPE: Final = re.compile(rb"\r\ncontent-type:[ \t]*application/grpc" + _TYPE_END, re.IGNORECASE)
_TEXT: Final = re.compile(rb"\r\n(?:content-type|accept):[^\r]*application/grpc-web-text", re.IGNORECASE)
_LENGTH: Final = re.compile(rb"\r\ncontent-length:[^\r]*", re.IGNORECASE)
_STATUS: Final = re.compile(rb"^grpc-status:", re.MULTILINE)
_NO_STATUS: Final = grpc.status_lines(grpc.UNKNOWN, "balancer: the backend has ended the call without a status")
_FLUSHED: Final = re.compile(rb"[^=]+={0,2}|=")  # what a sender has encoded at once, or padding without data


class Base64Decoder:
    """The body of a request with the content type `application/grpc-web-text`."""

    __slots__ = ("_rest",)

    def __init__(self) -> None:
        self._rest = b""

    def decode(self, text: bytes, last: bool) -> bytes:
        """Line breaks are skipped, because the command `base64` writes them. Raises ProtocolError(BAD_GRPC_WEB)."""
        text = self._rest + text.translate(None, b"\r\n")
        whole = len(text) - len(text) % 4
        self._rest = text[whole:]
        try:
            content = b"".join([_decoded(part) for part in _FLUSHED.findall(text, 0, whole)])
        except ValueError:
            raise ProtocolError(BAD_GRPC_WEB, "the body has other characters, or misplaced padding") from None
        if last and self._rest:
            raise ProtocolError(BAD_GRPC_WEB, "the body ends inside a group of four characters")
        return content


def _decoded(part: bytes) -> bytes:
    if len(part) % 4:  # the strict mode allows padding after a complete group
        raise ValueError("misplaced padding")
    return a2b_base64(part, strict_mode=True)


def grpc_fields(lines: bytes) -> tuple[bytes, Base64Decoder | None]:
    """Return the field lines of a request as gRPC has them, and a decoder if its body needs one. Each line is preceded
    by CRLF. The lines stay as they are if a header change of the route has replaced the content type.
    """
    found = _WEB_TYPE.search(lines)
    if found is None:
        return lines, None
    lines = lines[: found.start()] + b"\r\ncontent-type: application/grpc" + lines[found.end() :]
    return _LENGTH.sub(b"", lines), Base64Decoder() if found[1] else None


def is_grpc(head: ResponseHead) -> bool:
    """Whether a response can be translated. Others, such as the error page of a proxy, have no messages."""
    return head.status_line.startswith(b"HTTP/1.1 200") and _GRPC_TYPE.search(head.raw) is not None


class WebResponse:
    """The response of gRPC that begins with `head`, in the form for the client of `request`. Its field names are in
    lower case, as always in HTTP/2.
    """

    __slots__ = ("_has_status", "_is_text", "_missing", "_prefix")

    def __init__(self, request: RequestHead, head: ResponseHead) -> None:
        self._has_status = _STATUS.search(head.raw) is not None
        self._is_text = _TEXT.search(request.raw) is not None
        self._prefix = b""  # the part of a message's prefix that has passed
        self._missing = 0  # bytes of a message's content that have not passed

    def head(self, head: ResponseHead, length: int = CHUNKED) -> ResponseHead:
        """Return the head for the client. `length` is that of the translated body, if it is complete."""
        web_type = b"\r\ncontent-type: application/grpc-web" + (b"-text" if self._is_text else b"")
        lines = _GRPC_TYPE.sub(web_type, _LENGTH.sub(b"", remaining_lines(head.raw, head.line_end, head.cuts)))
        line = head.status_line
        raw = line + lines + b"\r\n\r\n"
        return ResponseHead(
            raw, head.status, len(line), line, length=length, has_date=head.has_date, rewritten_length=length >= 0
        )

    def body(self, content: bytes) -> bytes:
        """Translate more of the body. O(messages)."""
        at, size = self._missing, len(content)
        while at < size:
            end = at + _PREFIX_BYTES - len(self._prefix)
            self._prefix += content[at:end]
            if end > size:
                at = size
            else:
                at = end + int.from_bytes(self._prefix[1:], "big")
                self._prefix = b""
        self._missing = at - size
        return self._encoded(content)

    @property
    def is_between_messages(self) -> bool:
        """Whether trailers can follow. Otherwise, the client would read them as the rest of a message."""
        return not self._missing and not self._prefix

    def trailers(self, lines: bytes) -> bytes:
        """Return the last message. Each of `lines` is ended by CRLF.

        Clients take a missing status for success. So a response without any gets one, and trailers-only gets no
        message, which would hide the status in its head.
        """
        if not self._has_status and _STATUS.search(lines) is None:
            lines += _NO_STATUS
        return self._encoded(_TRAILERS_FLAG + len(lines).to_bytes(4, "big") + lines) if lines else b""

    def _encoded(self, content: bytes) -> bytes:
        return b2a_base64(content, newline=False) if self._is_text else content
