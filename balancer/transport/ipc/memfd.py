"""Anonymous shared memory: a memfd of fixed size, which child processes receive as a descriptor.

multiprocessing.shared_memory is not suitable: its tracker removes the memory when one of the processes is killed.
"""

import fcntl
import functools
import mmap
import os

from balancer.transport.sockets import linux

_SEALS = linux.F_SEAL_SHRINK | linux.F_SEAL_GROW | linux.F_SEAL_SEAL


def create(name: str, size: int) -> int:
    """Create memory with `size` zero bytes, and return its descriptor. The size can never change, because shrinking the
    memory could cause SIGBUS in a process that reads it.
    """
    fd = linux.memfd_create(name)
    try:
        os.ftruncate(fd, size)
        fcntl.fcntl(fd, linux.F_ADD_SEALS, _SEALS)
    except OSError:
        os.close(fd)
        raise
    return fd


def attach(fd: int) -> mmap.mmap:
    """Map the whole memory of `fd` for reading and writing. The descriptor may be closed afterwards."""
    return mmap.mmap(fd, os.fstat(fd).st_size, mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE)


@functools.cache
def page_size() -> int:
    """Return the memory that one written byte takes in a large memfd. Raises OSError.

    Some ARM kernels have pages of 16 or 64 KiB. With `transparent_hugepage/shmem_enabled`, a byte can take 2 MiB.
    """
    fd = create("balancer-probe", 1 << 30)  # larger than each kind of huge page that the kernel uses for such files
    try:
        os.pwrite(fd, b"\0", 0)
        return max(mmap.PAGESIZE, os.fstat(fd).st_blocks * 512)
    finally:
        os.close(fd)
