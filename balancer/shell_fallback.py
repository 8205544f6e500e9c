"""Helps to start the programs of users as a shell does: a script without `#!` runs, too."""

import errno
import shutil
from collections.abc import Sequence


def through_shell(words: Sequence[str], error: OSError) -> list[str]:
    """Return the command to try next, after the start of `words` has failed with `error`. If the program is no script
    without `#!`, raise an OSError that names the cause.
    """
    path = shutil.which(words[0])
    if path is not None and error.errno == errno.ENOENT:
        reason = "the interpreter in its line `#!` does not exist, or this line ends with a carriage return"
        raise OSError(error.errno, reason) from None
    if path is None or error.errno != errno.ENOEXEC or _is_binary(path):
        raise error
    return ["/bin/sh", "--", path, *words[1:]]


def _is_binary(path: str) -> bool:
    """Such a file may be a program for another processor. The shell would take its bytes for commands."""
    with open(path, "rb") as file:
        return b"\0" in file.readline(256)
