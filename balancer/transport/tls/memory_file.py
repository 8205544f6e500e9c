"""A file in memory, for libraries that read only files. Its content never reaches a disk."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from balancer.transport.sockets.linux import memfd_create


@contextmanager
def memory_file(content: bytes) -> Iterator[str]:
    """Yield a path from which this process can read `content`."""
    descriptor = memfd_create("balancer")
    try:
        with open(descriptor, "wb", closefd=False) as file:
            file.write(content)
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)
