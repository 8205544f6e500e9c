"""Tests whether a media type is one of those that the configuration lists."""

import re
from collections.abc import Callable, Iterable

from balancer.config.model.compression import is_compressed_type


def matcher(types: Iterable[str]) -> Callable[[bytes], bool]:
    """Return a function that decides whether to compress a response with a certain Content-Type. This function expects
    the Content-Type in lower case.

    `*` in `types` matches any text. Types that are compressed already never match.
    """
    patterns = "|".join(re.escape(name).replace(r"\*", ".*") for name in types)
    listed = re.compile(patterns or "(?!)").fullmatch

    def matches(content_type: bytes) -> bool:
        name = content_type.partition(b";")[0].strip(b" \t").decode("latin-1")
        return listed(name) is not None and is_compressed_type(name) is None

    return matches
