"""Tests whether a media type is one of those that the configuration lists."""

import re
from collections.abc import Iterable
from typing import Final

from balancer.config.model.compression import is_compressed_type

# A site has only a few types. The bounds keep a backend from filling the memory.
REMEMBERED: Final = 128
REMEMBERED_BYTES: Final = 200


class MediaTypes:
    """The types to compress. `*` in a type matches any text. Types that are compressed already never match."""

    __slots__ = ("_listed", "_verdicts")

    def __init__(self, types: Iterable[str]) -> None:
        patterns = [re.escape(name).replace(r"\*", ".*") for name in types]
        self._listed = re.compile("|".join(patterns) or "(?!)")
        self._verdicts: dict[bytes, bool] = {}

    def matches(self, content_type: bytes) -> bool:
        """`content_type` is the value of Content-Type in lower case."""
        verdict = self._verdicts.get(content_type)
        if verdict is None:
            name = content_type.partition(b";")[0].strip(b" \t").decode("latin-1")
            verdict = self._listed.fullmatch(name) is not None and is_compressed_type(name) is None
            if len(self._verdicts) >= REMEMBERED:
                self._verdicts.clear()
            if len(content_type) <= REMEMBERED_BYTES:
                self._verdicts[content_type] = verdict
        return verdict
