"""Who has given a command, and why.

Commands send both in headers, because a daemon of the release before refuses unknown fields in a body. The caller
states the name itself, so it informs colleagues and proves nothing. The daemon puts the name of the caller's
certificate before it.
"""

from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote

import msgspec

BY_HEADER: Final = "balancer-author"
MESSAGE_HEADER: Final = "balancer-message"
BY_MAX: Final = 100  # characters
MESSAGE_MAX: Final = 200


class Author(msgspec.Struct, frozen=True, omit_defaults=True):
    """Both texts are printable and bounded, also after decoding."""

    by: str = ""  # such as alice@n1
    message: str = ""

    def __post_init__(self) -> None:
        msgspec.structs.force_setattr(self, "by", one_line(self.by, BY_MAX))
        msgspec.structs.force_setattr(self, "message", one_line(self.message, MESSAGE_MAX))

    @classmethod
    def from_headers(cls, headers: Mapping[str, str]) -> Author:
        return cls(unquote(headers.get(BY_HEADER, "")), unquote(headers.get(MESSAGE_HEADER, "")))

    def certified_as(self, name: str) -> Author:
        """Return, for example, `ci (alice@laptop)`."""
        stated = self.by[: BY_MAX - len(f"{name} ()")]
        return Author(f"{name} ({stated})" if stated else name, self.message)

    def headers(self) -> list[tuple[str, str]]:
        texts = {BY_HEADER: self.by, MESSAGE_HEADER: self.message}
        return [(name, quote(text, safe="@")) for name, text in texts.items() if text]


def one_line(text: str, length_max: int) -> str:
    """Cut `text`, and replace what could control a terminal."""
    line = " ".join(text.split())[:length_max]
    return "".join(char if char.isprintable() else "?" for char in line)


NOBODY: Final = Author()
