"""Watches and disturbs a daemon's calls of `splice` and `sendfile`, which no peer can tell from copies."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class ZeroCopyCalls:
    """Start the daemon with `environ`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        library = folder / "calls.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self.environ = {"LD_PRELOAD": f"{os.environ.get('LD_PRELOAD', '')} {library}", "ZERO_COPY_CALLS": str(folder)}

    def count(self, name: str) -> int:
        """The bytes that "splice" or "sendfile" has sent, or the calls that have "hung"."""
        path = self._folder / name
        return sum(map(int, path.read_text().split())) if path.exists() else 0

    @contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """With "hang", `sendfile` waits as for a disk. With "refuse-input" or "refuse-output", calls fail."""
        (self._folder / name).touch()
        try:
            yield
        finally:
            (self._folder / name).unlink()
