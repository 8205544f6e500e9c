"""A page is a group of similar requests, which probably cause the same work."""

import re

PAGE_BYTES = 200

_varying_segment = re.compile(rb"/[^/0-9]*[0-9][^/]*").sub


def page_of(method: bytes, target: bytes) -> bytes:
    """Return the name of a request's page: `/orders/17?full` is the same as `/orders/18`. O(target)."""
    return method + b" " + _varying_segment(b"/0", target.partition(b"?")[0])[:PAGE_BYTES]
