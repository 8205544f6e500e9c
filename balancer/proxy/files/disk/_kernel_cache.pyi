def open_root(path: bytes, device: int, inode: int, /) -> int:
    """Return a descriptor of the folder at `path`, or a negative errno. ESTALE means that it is another folder."""

def open_below(folder: int, root: bytes, path: bytes, flags: int, /) -> int:
    """Return a descriptor, or a negative errno. `root` is the path of `folder`, and `path` begins with it. The rest
    must be cached, and leave neither the folder nor its mount.
    """

def fstat(descriptor: int, /) -> tuple[int, int, int, int, int, int] | None:
    """Return the values of a `Status`, or None. Unlike `os.fstat`, this keeps the GIL."""

def read_cached(descriptor: int, version: tuple[int, int], size: int, atime_lasts: int, /) -> bytes | None:
    """Return the first `size` bytes of a file, if all of it is known to be cached, its inode and ctime are `version`,
    and the read writes no access time. That lasts `atime_lasts` seconds; -1 means that the mount writes none.
    """

def read_unchanged(root: bytes, path: bytes, version: bytes, atime_lasts: int, /) -> bytes | None:
    """Do all of the above for a `path` that is relative to `root`. Return None unless it has this `packed_version`."""

def is_local(descriptor: int, /) -> bool:
    """Whether the file system is ext4, XFS or Btrfs. This function blocks."""

def may_try(descriptor: int, /) -> bool:
    """Whether `read_cached` can work for files with the owner and the permissions of this folder."""
