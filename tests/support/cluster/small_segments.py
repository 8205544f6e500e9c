"""A member reads its whole log at each start. With segments of the usual 64 MiB, that is most of a fork's cost."""

from balancer.cluster.storage.storage import Storage


def use_small_segments(size: int = 1024 * 1024) -> None:
    """Applies to the members that this process and its forks start from now on."""
    for method in (Storage.create, Storage.open):
        defaults = method.__kwdefaults__
        assert defaults is not None
        assert "segment_bytes" in defaults
        defaults["segment_bytes"] = size
