"""Keeps the daemons of measurements and tests out of this machine's state folder."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def private_state() -> Iterator[None]:
    """All child processes get a temporary state folder."""
    with tempfile.TemporaryDirectory(prefix="state-", ignore_cleanup_errors=True) as folder:
        os.chmod(folder, 0o711)  # a daemon may change its user
        os.environ["STATE_DIRECTORY"] = folder
        yield
