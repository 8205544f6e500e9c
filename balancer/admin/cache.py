"""What the admin API shows about the cache, and the form of a purge."""

from collections.abc import Callable, Mapping

import msgspec

RESULTS = ("hit", "collapsed", "stale", "revalidated", "miss", "bypass")
URL_MAX = 16 * 1024  # bytes; few servers accept longer URLs, and each purge may have to be stored in the cluster


class CacheStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The cache's statistics. `used` and `size` are in bytes. Requests are counted for each value in RESULTS, both
    since the start and in the last minute.
    """

    entries: int
    used: int
    size: int
    evictions: int
    requests: dict[str, int]
    last_minute: dict[str, int]


class Purge(msgspec.Struct, frozen=True, kw_only=True):
    """A request to remove the responses for `url` from the cache. With `prefix`, all URLs that begin with `url` are
    selected, so an empty `url` selects everything.
    """

    url: str
    prefix: bool = False

    def test(self) -> Callable[[bytes], bool]:
        """Return a function that tests whether a key is selected. Raises ValueError if `url` is not valid."""
        from balancer.cache.rules import urls  # here, so that `balancer status` does not load the data path

        if self.prefix and not self.url:
            return lambda key: True
        if not (self.url.isascii() and self.url.isprintable() and len(self.url) <= URL_MAX):
            raise ValueError(
                f"a URL has at most {URL_MAX:,} characters of ASCII; write it as browsers send it, such as /caf%C3%A9"
            )
        url = urls.normal(self.url.encode())
        beginnings = (*(form + b" " for form in urls.forms_of(url)), *([url] if self.prefix else []))
        return lambda key: key.startswith(beginnings)


class Purged(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a purge. `entries` counts the entries removed at this balancer. The lists show which balancers of
    the cluster have confirmed the purge.
    """

    entries: int
    confirmed: list[str] = []
    unconfirmed: list[str] = []


def summary(cache: CacheStatus) -> str:
    """Return one line for people. The dashboard has the same text."""
    mib = 1024 * 1024
    return (
        f"{cache.entries:,} responses, {cache.used / mib:,.1f} of {cache.size / mib:,.0f} MiB, "
        f"{cache.evictions:,} evicted; last minute: {_requests(cache.last_minute)}"
    )


def _requests(counts: Mapping[str, int]) -> str:
    total = sum(counts.values())
    if not total:
        return "no requests"
    answered = sum(counts.get(result, 0) for result in ("hit", "collapsed", "stale"))
    each = ", ".join(f"{count:,} {result}" for result, count in counts.items() if count)
    return f"{answered * 100 // total}% from the cache ({each})"
