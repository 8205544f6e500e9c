"""What commands have set in place of the file, and the way back. The start, `reload` and `status` show it."""

import shlex

import msgspec

DISCARD_ALL = "`balancer reload --discard-live` for all live changes"


class Override(msgspec.Struct, frozen=True):
    pool: str  # "" for a block or maintenance
    text: str
    remedy: str
    aim: str = "go back"  # of the remedy; "back" is always what served just before
    differs: bool = True  # False for a block, of which the file says nothing
    kind: str = ""  # of the decision; "" for a deployment, or an exception from the cluster's decision
    name: str = ""  # of its backend, network or route
    until: str | None = None  # RFC 3339
    is_local: bool = False

    @property
    def words(self) -> str:
        return f"pool {self.pool}: {self.text}" if self.pool else self.text

    def __str__(self) -> str:
        return f"{'differs from the file' if self.differs else 'in force'}: {self.words}. To {self.aim}: {self.remedy}"


def command(*words: str) -> str:
    return f"`balancer {shlex.join(words)}`"
