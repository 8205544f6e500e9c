"""The history of operators' decisions, as the admin API returns it."""

from typing import Annotated, Final

import msgspec

from balancer.admin.authors import BY_MAX, MESSAGE_MAX, Author, one_line
from balancer.admin.changes import LiveWeight

PATH: Final = "/api/v1/decisions"
ENTRIES_MAX: Final = 1000  # of the cluster, and as many of each balancer
_WHAT_MAX: Final = 500  # characters


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A local entry has the last `revision` of the cluster that its balancer knew. The time orders nothing."""

    revision: int = 0
    everywhere: bool = msgspec.field(default=False, name="cluster")
    time: Annotated[float, msgspec.Meta(ge=0, le=1e11)]  # Unix time
    by: str = ""
    what: str
    message: str = ""

    def __post_init__(self) -> None:
        for name, length_max in (("by", BY_MAX), ("what", _WHAT_MAX), ("message", MESSAGE_MAX)):
            msgspec.structs.force_setattr(self, name, one_line(getattr(self, name), length_max))

    @classmethod
    def of(cls, author: Author, what: str, time: float, revision: int = 0) -> Entry:
        return cls(revision=revision, time=round(time, 3), by=author.by, what=what, message=author.message)


class Decisions(msgspec.Struct, frozen=True):
    """The oldest entry comes first. `error` says why entries of the cluster may be missing."""

    entries: list[Entry]
    error: str = ""


def change_in_words(
    pool: str, name: str, weight: LiveWeight | None, drained: bool | None, *, keep_sessions: bool
) -> str:
    """Describe a change in the words of its commands, such as `drain web a`."""
    commands = []
    if weight is not None:
        commands.append(f"weight {pool} {name} {weight}")
    if drained:
        commands.append(f"drain {pool} {name}{' --keep-sessions' if keep_sessions else ''}")
    elif drained is not None:
        commands.append(f"undrain {pool} {name}")
    return "; ".join(commands)
