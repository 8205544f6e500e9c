"""For tests of the lookups that use only what the kernel has cached."""

import os
import tempfile
import time
from dataclasses import astuple, replace

import pytest

from balancer.proxy.files.disk.disks import Mount
from balancer.proxy.files.disk.file_lookup import Found, Look, Lookup, find_public
from balancer.proxy.files.disk.private_files import PrivateFiles

PATIENCE = 20.0


def _is_possible() -> bool:
    version = tuple(int(part.partition("-")[0]) for part in os.uname().release.split(".")[:2])
    with tempfile.TemporaryDirectory() as folder:
        mount = Mount(os.fsencode(folder))
        mount.examine()
        return version >= (5, 12) and mount.is_local(os.stat(folder).st_dev)


KERNEL_CACHE = pytest.mark.skipif(
    not _is_possible(), reason="needs the extension, Linux 5.12, and temporary files on ext4, XFS or Btrfs"
)


def close(look: Look) -> None:
    for file in look.result.all_files() if isinstance(look.result, Found) else ():
        if file.descriptor >= 0:
            os.close(file.descriptor)


def described(look: Look) -> object:
    """Return all that must be the same on both ways: everything but descriptors and the time of the lookup."""
    result: object = look.result
    if isinstance(result, Found):
        result = result.media_type, [astuple(replace(file, descriptor=-1)) for file in result.all_files()]
    facts = [(path, state[:-1] if isinstance(state, tuple) else state) for path, state in look.facts]
    return result, facts, look.covered, look.problem


def found_without_thread(lookup: Lookup, path: bytes, private: PrivateFiles | None = None) -> Look:
    """Warm the kernel's cache until it answers, and compare both ways. Large files are closed.

    One try is not enough: timestamps are coarse, and any mount on the machine interrupts a cached lookup.
    """
    private, deadline = private or PrivateFiles(), time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        expected = find_public(lambda: lookup.find(path), private)
        close(expected)
        if (look := lookup.find_cached(path, private)) is not None:
            close(look)
            assert described(look) == described(expected)
            return look
    pytest.fail(f"{path!r} always needs a thread")
