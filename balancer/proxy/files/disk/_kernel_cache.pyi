def open_root(path: bytes, device: int, inode: int, /) -> int:
    """Return a descriptor of the folder at `path`, or a negative errno. ESTALE means that it is another folder."""

def open_below(root: int, path: bytes, flags: int, /) -> int:
    """Return a descriptor, or a negative errno. The path must be cached, and leave neither `root` nor its mount."""

def read_cached(descriptor: int, size: int, /) -> bytes | None:
    """Return the first `size` bytes of a file, or None unless all of them are in the page cache."""

def is_local(descriptor: int, /) -> bool:
    """Whether the file system is ext4, XFS or Btrfs. This function blocks."""
