"""The objects of a stream after its end."""

import gc
from types import SimpleNamespace
from typing import Any

from balancer.proxy.downstream.http2_stream import Http2Stream


def test_a_freed_stream_leaves_no_garbage() -> None:
    """Workers hardly ever search for reference cycles."""
    server: Any = SimpleNamespace(upstream=SimpleNamespace(reports=None))
    gc.collect()
    gc.disable()
    try:
        Http2Stream(server).free()
        assert gc.collect() == 0
    finally:
        gc.enable()
