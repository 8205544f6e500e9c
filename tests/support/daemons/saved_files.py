"""Saved files for tests of single components."""

from pathlib import Path

from balancer.daemon.saved_state.saved_file import SavedFile


def loaded(path: Path) -> SavedFile:
    """Return the file as a daemon in charge has it after its start."""
    file = SavedFile(path)
    if path.is_file():
        file.load(path)
    return file
