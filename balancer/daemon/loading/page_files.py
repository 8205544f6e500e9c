"""Reads error pages. This module runs in the process that has permission to read these files."""

from balancer.daemon.loading.tls_checks import unreadable_because
from balancer.daemon.secret_files import is_special, read_named
from balancer.disk.text_encoding import EncodingError, decoded
from balancer.errors import BalancerError

PAGE_BYTES = 256 * 1024
"""The maximum size of an error page in bytes. It leaves room for embedded pictures. A worker keeps a copy of the page
for each client that reads slowly, so 1,000 such clients need at most 256 MiB.
"""


class UnfitPageError(BalancerError):
    """A file cannot be used as an error page."""


def read_page(path: str) -> bytes:
    """Return the content of an error page. Raises UnfitPageError."""
    if is_special(path):
        raise UnfitPageError(f"{path} is not a file; give the path of a page")
    unreadable = unreadable_because(path)
    if unreadable:
        raise UnfitPageError(unreadable)
    content = read_named(path, PAGE_BYTES + 1)
    if len(content) > PAGE_BYTES:
        raise UnfitPageError(
            f"{path} is larger than {PAGE_BYTES // 1024} KiB; make its pictures smaller, or link to them"
        )
    try:
        decoded(content)
    except EncodingError as error:
        raise UnfitPageError(f"{path}:{error.line}:{error.column}: {error}") from None
    return content
