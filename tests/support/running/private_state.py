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
        # A start also looks for its state beside STATE_DIRECTORY, where it must not find that of another run.
        state = os.path.join(folder, "state")
        os.mkdir(state)
        os.chmod(state, 0o711)
        os.environ["STATE_DIRECTORY"] = state
        yield
