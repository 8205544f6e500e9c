"""`python -m tests.fuzz.kernel_cache`: call the extension for cached files with random paths and sizes.

It may always decline. What it returns must agree with ordinary system calls, and lie in the folder.
"""

import atexit
import errno
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from random import Random

from balancer.proxy.files.disk import _kernel_cache as kernel
from balancer.proxy.files.disk.disks import packed_version
from tests.fuzz.numbered import Campaign

PIECES = (b"/file", b"/file", b"/in", b"/out", b"/sub", b"/sub/..", b"/", b"/.", b"x", b"/\xff", b"/" + b"n" * 5000)


@cache
def _own_folder() -> Path:
    folder = Path(tempfile.mkdtemp())
    atexit.register(folder.rmdir)
    return folder


@contextmanager
def _empty_folder() -> Iterator[Path]:
    """Its name is always the same. pathlib interns names, and a growing table of them would look like a leak."""
    folder = _own_folder() / "parent"
    folder.mkdir()
    try:
        yield folder
    finally:
        shutil.rmtree(folder)


def judge(seed: int, number: int) -> str:
    rng = Random(f"{seed}:{number}")
    with _empty_folder() as parent:
        site = Path(parent, "site").resolve()
        (site / "sub").mkdir(parents=True)
        (site / "file").write_bytes(rng.randbytes(rng.choice((0, 1, 4096, 70_000))))
        os.utime(site / "file", (1, rng.choice((-1, 1, 10**9, 10**10))))
        site.with_name("sitex").touch()
        for name, target in (("in", "file"), ("out", "../sitex")):
            (site / name).symlink_to(target)
            os.utime(site / name, (2**31 - 1, 1), follow_symlinks=False)  # no access time is due
        root, status = bytes(site), site.stat()
        assert kernel.open_root(root, status.st_dev, status.st_ino + 1) < 0
        folder = kernel.open_root(root, status.st_dev, status.st_ino)
        if folder < 0:
            return "declined"
        try:
            kernel.is_local(folder)
            path = rng.choice((root, root, root, root[:-1])) + b"".join(rng.choices(PIECES, k=rng.randrange(3)))
            _read_unchanged(rng, site, path[len(root) + 1 :])
            return _open(rng, folder, root, path)
        finally:
            os.close(folder)


def _read_unchanged(rng: Random, site: Path, path: bytes) -> None:
    file = (site / "file").stat()
    folders = [each.stat() for each in (site, site.parent)[: rng.randint(1, 2)]]
    version = packed_version(file.st_dev, file.st_size, [(each.st_ino, each.st_ctime_ns) for each in (file, *folders)])
    assert kernel.read_unchanged(bytes(site), path, version, -1) in (None, (site / "file").read_bytes())
    assert kernel.read_unchanged(bytes(site), b"n" * rng.randint(4093, 4097) + b"/file", version, -1) is None
    assert kernel.read_unchanged(bytes(site), path, version[: rng.randrange(48)], -1) is None
    values = memoryview(bytearray(version)).cast("Q")
    values[rng.randrange(len(values))] += 1
    assert kernel.read_unchanged(bytes(site), path, values.tobytes(), -1) is None


def _open(rng: Random, folder: int, root: bytes, path: bytes) -> str:
    exists = os.path.exists(path)
    descriptor = kernel.open_below(folder, root, path, os.O_RDONLY)
    if descriptor < 0:
        assert not (exists and descriptor == -errno.ENOENT)
        assert kernel.fstat(descriptor) is None
        return errno.errorcode[-descriptor]
    try:
        assert (os.path.realpath(path) + b"/").startswith(root + b"/")
        real = os.stat(path)
        times = real.st_mtime_ns, real.st_ctime_ns
        assert kernel.fstat(descriptor) in (None, (real.st_mode, real.st_dev, real.st_ino, real.st_size, *times))
        size = rng.choice((real.st_size, rng.randint(0, real.st_size)))
        version = real.st_ino, real.st_ctime_ns
        assert kernel.read_cached(descriptor, version, real.st_size + 1, -1) is None
        assert kernel.read_cached(descriptor, (real.st_ino, real.st_ctime_ns - 1), size, -1) is None
        content = kernel.read_cached(descriptor, version, size, rng.choice((-1, -1, 86_399)))
        assert not content or content == os.pread(descriptor, size, 0)
        return "read" if content else "opened"
    finally:
        os.close(descriptor)


CAMPAIGN = Campaign("tests.fuzz.kernel_cache", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
