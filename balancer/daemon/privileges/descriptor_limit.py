"""The limit of open descriptors. The keeper imports this module, so it uses only the standard library."""

import resource

# Enough descriptors for half a million connections. Some systems allow a billion, but a program should not reserve
# memory for so many.
DESCRIPTORS_MAX = 1 << 20


def raise_descriptor_limit() -> int:
    """Raise the soft limit of open descriptors to the hard limit.

    Returns the new limit, which child processes inherit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = DESCRIPTORS_MAX if hard == resource.RLIM_INFINITY else min(hard, DESCRIPTORS_MAX)
    if soft != resource.RLIM_INFINITY and soft >= wanted:
        return soft
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return wanted
