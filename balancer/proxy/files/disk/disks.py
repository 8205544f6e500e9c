"""Tells local file systems from others."""

try:
    from balancer.proxy.files.disk import _kernel_cache
except ImportError:  # building it needs a compiler and the Python headers
    COMPILED = False
else:
    COMPILED = True


def is_local(descriptor: int) -> bool:
    """Whether a file system is known to serve cached files without asking a server. This function blocks.

    Overlayfs is not, because its layers can be anywhere.
    """
    return COMPILED and _kernel_cache.is_local(descriptor)
