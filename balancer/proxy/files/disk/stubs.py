"""What the cache still knows of a small file for which it has no room: the head of the response.

With a stub, a request needs no lookup. One call checks that the facts of the lookup still hold, and reads the content
from the kernel's cache.

Invariant: a stub decides nothing. It repeats a result while its file and the folders that the lookup examined are
unchanged, and the file is not private. This is checked at each use, so stubs cost nothing while they are idle.
"""

from collections.abc import Sequence
from typing import Final

from balancer.proxy.files.disk.disks import Mount, packed_version
from balancer.proxy.files.disk.file_lookup import Fact
from balancer.proxy.files.disk.private_files import Inode, PrivateFiles, original_of

COPIED_MAX: Final = 64 * 1024
"""Up to this size, a response may have its own copy of a file. Clients of a larger file share an entry of the cache."""
STUB_BYTES_MAX: Final = 24 * 1024 * 1024  # about 40,000 stubs
_OVERHEAD: Final = 320  # bytes of a stub without its paths, its version and its head


class Stub:
    """`head` is the start of the response for this version of the file at `path`."""

    __slots__ = ("device", "head", "inode", "path", "size", "version")

    def __init__(self, key: bytes, path: bytes, file: Inode, version: bytes, head: bytes) -> None:
        self.path = path
        self.device, self.inode = file
        self.version = version
        self.head = head
        self.size = _OVERHEAD + len(key) + len(path) + len(version) + len(head)


class Stubs:
    """The stubs of a worker, by the mount of their route and the path of the request. `size` is their memory."""

    def __init__(self) -> None:
        self.size = 0
        self._by_mount: dict[Mount, dict[bytes, Stub]] = {}

    def add(self, mount: Mount, key: bytes, facts: Sequence[Fact], head: bytes) -> None:
        """Remember a file that was found with these facts, if a stub can check all of them."""
        stub = _stub(mount, key, facts, head)
        if stub is None:
            return
        if self.size + stub.size > STUB_BYTES_MAX:
            self.clear()  # an order of use would cost time in each request
        stubs = self._by_mount.setdefault(mount, {})
        self.size += stub.size - (stubs[key].size if key in stubs else 0)
        stubs[key] = stub

    def has(self, mount: Mount, key: bytes) -> bool:
        stubs = self._by_mount.get(mount)
        return stubs is not None and key in stubs

    def read(self, mount: Mount, key: bytes, private: PrivateFiles) -> tuple[bytes, bytes] | None:
        """Return the head and the content, or None if the path needs a lookup."""
        stubs = self._by_mount.get(mount)
        stub = None if stubs is None else stubs.get(key)
        if stub is None or private.may_include((stub.device, stub.inode)):
            return None
        content = mount.read_unchanged(stub.path, stub.version)
        return None if content is None else (stub.head, content)

    def clear(self) -> None:
        self._by_mount.clear()
        self.size = 0


def _stub(mount: Mount, key: bytes, facts: Sequence[Fact], head: bytes) -> Stub | None:
    """Return None unless the facts are only about one small file and the folders above it, and none of them is new."""
    path, file = facts[-2]
    # A copy becomes private together with its original, which is no fact.
    if not isinstance(file, tuple) or facts[-1][0] != path.rpartition(b"/")[0] or original_of(path) is not None:
        return None
    device, inode, size, _, _, _ = file
    if size > COPIED_MAX or not mount.is_local(device):
        return None
    states: dict[bytes, object] = {}
    for name, state in facts:  # a folder can appear twice, as with an index
        if states.setdefault(name.rstrip(b"/"), state) != state:
            return None
    inodes: list[tuple[int, int]] = []
    name = path
    while states:
        state = states.pop(name, None)
        if not isinstance(state, tuple):
            return None
        _, number, _, _, changed_ns, new_at = state
        if new_at:
            return None
        inodes.append((number, changed_ns))
        name = name.rpartition(b"/")[0]
    return Stub(key, mount.relative(path), (device, inode), packed_version(device, size, inodes), head)
