"""What commands have set in place of the file, and the way back. The start, `reload` and `status` show it."""

import shlex

import msgspec

DISCARD_ALL = "`balancer reload --discard-live` for all live changes"


class Override(msgspec.Struct, frozen=True):
    pool: str  # "" for a block or maintenance
    text: str
    remedy: str

    def __str__(self) -> str:
        text = f"pool {self.pool}: {self.text}" if self.pool else self.text
        return f"differs from the file: {text}. To go back: {self.remedy}"


def command(*words: str) -> str:
    return f"`balancer {shlex.join(words)}`"
