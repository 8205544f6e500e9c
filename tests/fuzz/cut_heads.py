"""Gives the parsers of plain heads each prefix of the usual heads, so that a sanitizer sees reads behind the input.

Python stores a NUL behind the content of `bytes`, which would hide a read of one byte too many. So this module poisons
that byte. It works only in a process that has loaded the sanitizer's library.
"""

import ctypes
from collections.abc import Iterator
from contextlib import contextmanager

from balancer.protocols.http1.plain_heads import head_end, plain_request, plain_response
from tests.support.samples.usual_heads import REQUESTS, RESPONSES

_PROCESS = ctypes.CDLL(None)


@contextmanager
def poisoned_end(data: bytes) -> Iterator[None]:
    start = ctypes.cast(data, ctypes.c_void_p).value
    region = (ctypes.c_void_p(start + len(data)), ctypes.c_size_t(1))
    _PROCESS.__asan_poison_memory_region(*region)
    try:
        yield
    finally:
        _PROCESS.__asan_unpoison_memory_region(*region)


def parse_prefixes() -> None:
    for head in (*REQUESTS.values(), *RESPONSES.values()):
        for size in range(2, len(head)):  # Python shares shorter objects with all other code
            for data in (head[:size], head[:size] + b"\r\n\r\n"):
                with poisoned_end(data):
                    head_end(data, 0)
                    plain_request(data, 8192, 100)
                    plain_response(data)
