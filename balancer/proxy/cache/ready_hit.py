"""A hit in the form in which it is sent."""

from balancer.proxy.files.disk.stored_file import JOINED_MAX
from balancer.proxy.files.file_responses import ReadyFile


class ReadyHit(ReadyFile):
    """A complete response with status 200. It has the Date of the backend, and is valid until its Age changes."""

    __slots__ = ("_head", "whole")

    def __init__(self, head: bytes, body: bytes) -> None:
        """`head` ends with the empty line. `whole` is the head, together with the body if that is small."""
        joined = len(body) <= JOINED_MAX
        self._head = head
        self.whole = head + body if joined else head
        self.rest = b"" if joined else body

    def text(self, date: bytes, *, close: bool, head: bool) -> bytes:
        out = self._head if head else self.whole
        return out.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n", 1) if close else out
