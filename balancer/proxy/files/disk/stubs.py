"""What the cache still knows of a small file for which it has no room: the head of the response.

With a stub, a request needs no lookup. One call checks that the facts of the lookup still hold, and reads the content
from the kernel's cache.

Invariant: a stub decides nothing. It repeats a result while its file and that file's folder are unchanged, and the
file is not private. This is checked at each use, so stubs cost nothing while they are idle.
"""

from collections.abc import Sequence
from typing import Final

from balancer.proxy.files.disk.disks import Mount, Version
from balancer.proxy.files.disk.file_lookup import Fact
from balancer.proxy.files.disk.private_files import PrivateFiles, original_of

COPIED_MAX: Final = 64 * 1024
"""Up to this size, a response may have its own copy of a file. Clients of a larger file share an entry of the cache."""
STUB_BYTES_MAX: Final = 24 * 1024 * 1024  # about 40,000 stubs
_OVERHEAD: Final = 384  # bytes of a stub without its paths and its head


class Stub:
    """`head` is the start of the response for this version of the file at `path`."""

    __slots__ = ("head", "path", "size", "version")

    def __init__(self, key: bytes, path: bytes, version: Version, head: bytes) -> None:
        self.path = path
        self.version = version
        self.head = head
        self.size = _OVERHEAD + len(key) + len(path) + len(head)


class Stubs:
    """The stubs of a worker, by the mount of their route and the path of the request. `size` is their memory."""

    def __init__(self) -> None:
        self.size = 0
        self._by_mount: dict[Mount, dict[bytes, Stub]] = {}

    def add(self, mount: Mount, key: bytes, facts: Sequence[Fact], head: bytes) -> None:
        """Remember a file that was found with these facts, if a stub can check all of them."""
        version = _version(mount, facts)
        if version is None:
            return
        stub = Stub(key, mount.relative(facts[-2][0]), version, head)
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
        if stub is None or private.may_include((stub.version[0], stub.version[2])):
            return None
        content = mount.read_unchanged(stub.path, stub.version)
        return None if content is None else (stub.head, content)

    def clear(self) -> None:
        self._by_mount.clear()
        self.size = 0


def _version(mount: Mount, facts: Sequence[Fact]) -> Version | None:
    """Return None unless the facts are only about one small file and its folder, and neither is new."""
    path, file = facts[-2]
    folder_path, folder = facts[-1]
    if not isinstance(file, tuple) or not isinstance(folder, tuple) or folder_path != path.rpartition(b"/")[0]:
        return None
    if any(state != folder for _, state in facts[:-2]):  # the facts of an index begin with its folder
        return None
    device, inode, size, _, changed_ns, new_at = file
    _, folder_inode, _, _, folder_changed_ns, folder_new_at = folder
    # A copy becomes private together with its original, which is no fact.
    if new_at or folder_new_at or size > COPIED_MAX or not mount.is_local(device) or original_of(path) is not None:
        return None
    return device, size, inode, changed_ns, folder_inode, folder_changed_ns
