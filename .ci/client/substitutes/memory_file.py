"""A path for libraries that read only files, without the memory files of Linux."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_PIPE_MAX = 4096  # bytes that every pipe takes without a reader; an RSA key of 4,096 bits fits


@contextmanager
def memory_file(content: bytes) -> Iterator[str]:
    """Yield a path from which this process can read `content` once: a pipe if possible, else a private file."""
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb") as pipe:
        path = f"/dev/fd/{reader}"
        if len(content) <= _PIPE_MAX and os.access(path, os.R_OK):
            pipe.write(content)
            pipe.close()
            yield path
            return
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "content")
        file.write_bytes(content)
        yield str(file)
