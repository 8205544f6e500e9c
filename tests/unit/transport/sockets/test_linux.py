"""System calls that work also if Python was built without them."""

import errno
import mmap
import os
import re
import select
import subprocess
from pathlib import Path

import pytest

from balancer.cache.store import record
from balancer.transport.ipc import memfd
from balancer.transport.sockets import linux


def refuse(number: int):
    def pidfd_open(pid: int) -> int:
        raise OSError(number, os.strerror(number))

    return pidfd_open


@pytest.mark.ci
@pytest.mark.parametrize("lack", ["nothing", "name", errno.ENOSYS, errno.EPERM])
def test_the_end_of_a_child_is_noticed_and_its_exit_code_is_kept(monkeypatch: pytest.MonkeyPatch, lack) -> None:
    if lack == "name":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
    elif lack != "nothing":
        monkeypatch.setattr(os, "pidfd_open", refuse(lack), raising=False)
    with subprocess.Popen(["sh", "-c", "read line; exit 3"], stdin=subprocess.PIPE) as child:
        descriptor = linux.exit_descriptor(child.pid)
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        assert not poll.poll(20)
        child.stdin.close()
        assert poll.poll(30_000)
        os.close(descriptor)
    assert child.returncode == 3


def test_shared_memory_is_sealed_without_the_functions_of_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(memfd.create("test", 100), "rb") as file:
        assert not os.get_inheritable(file.fileno())
        with pytest.raises(PermissionError):
            os.ftruncate(file.fileno(), 1)
    with pytest.raises(OSError, match="Invalid argument"):
        linux.memfd_create("x" * 300)


def test_a_hole_far_in_a_file_frees_its_pages() -> None:
    with open(memfd.create("test", 1 << 62), "rb") as file:
        fd, far = file.fileno(), 1 << 50
        os.pwrite(fd, b"stays", far - 5)
        kept = os.fstat(fd).st_blocks
        os.pwrite(fd, b"goes", far + (1 << 31))
        linux.punch_hole(fd, far, 1 << 32)
        assert (os.pread(fd, 5, far - 5), os.fstat(fd).st_blocks) == (b"stays", kept)


def test_a_cached_response_counts_with_the_pages_that_the_kernel_uses(monkeypatch: pytest.MonkeyPatch) -> None:
    assert memfd.page_size() % mmap.PAGESIZE == 0
    monkeypatch.setattr(record, "page_size", lambda: 65536)
    entry = record.Record(id=1, slot=0, key=b"", vary=b"", variant=b"", url_cell=0, stamp=0, version=1)
    assert entry.cost_with(1) == record.OVERHEAD + 65536


def test_no_other_module_uses_a_name_that_some_builds_of_python_lack() -> None:
    missing = re.compile(
        r"\b(os|fcntl|signal|socket)\.(memfd_|MFD_|pidfd_|P_PIDFD|eventfd|F_\w*SEAL|TCP_NOTSENT|splice)"
    )
    package = Path(linux.__file__).parent.parent
    assert [file.name for file in package.rglob("*.py") if missing.search(file.read_text())] == ["linux.py"]
