"""What `balancer config` and the daemon tell each other at /api/v1/shared-config.

A file names the version that it is based on in a comment, so that copies, git and pipes carry it along. The comment is
no part of the stored text. It is written last, so that the file and the stored text have the same line numbers.
"""

import re
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

PATH: Final = "/api/v1/shared-config"
ANOTHER_PUSH: Final = "another push is running; try again when it has ended"
PUSH_PATH: Final = f"{PATH}/push"
TEXT_MAX: Final = 768 * 1024  # bytes, enough for 10,000 backends; a request to the admin API or to etcd has about 1 MiB
KEPT: Final = 20  # versions of one name

_BASE = re.compile(r"^[ \t]*# balancer base: (\S+) version ([0-9]{1,18}) \(([0-9a-f]{12})\)[ \t\r]*$\n?", re.MULTILINE)


class Replacement(msgspec.Struct, frozen=True, omit_defaults=True):
    """A deployment has put `deployed` in place of the addresses `written`. Both are empty if they are too many."""

    written: tuple[str, ...] = ()
    deployed: tuple[str, ...] = ()


class Version(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An entry of the history. `digest` is the SHA-256 of the text. `restores` is the target of a rollback.

    `before` has the deployments that overrode the version before this one when it was replaced, by pool.
    """

    number: int
    digest: str
    time: str
    author: str
    restores: int = 0
    message: str = ""
    before: dict[str, Replacement] = {}


class Base(NamedTuple):
    """The version that a push is meant to replace. `digest` is the start of its digest, or "" if that is not known."""

    number: int
    digest: str = ""


def base_in(text: str, name: str) -> Base | None:
    """After a merge, a file may name several versions. It has the edits of the newest."""
    bases = (Base(int(number), digest) for named, number, digest in _BASE.findall(text) if named == name)
    return max(bases, default=None)


def without_base(text: str) -> str:
    return _BASE.sub("", text)


def with_base(text: str, name: str, version: Version) -> str:
    newline = "\r\n" if "\r\n" in text else "\n"
    lines = without_base(text)
    if not lines.endswith("\n"):
        lines += newline
    return f"{lines}# balancer base: {name} version {version.number} ({version.digest[:12]}){newline}"


class Shared(msgspec.Struct, frozen=True, kw_only=True):
    """One version, and the history with the newest entry last. `note` says if these are only the saved ones.

    `deployments` override the configuration in use at the balancer that answers, by pool.
    """

    name: str
    number: int
    text: str
    history: list[Version]
    note: str = ""
    deployments: dict[str, Replacement] = {}

    @property
    def version(self) -> Version:
        return next(each for each in self.history if each.number == self.number)

    def ended_deployments(self) -> dict[str, Replacement]:
        """Return those without which this version would now bring back servers that had been replaced."""
        following = next((each.before for each in self.history if each.number > self.number), {})
        lasting = {pool: set(each.written) for pool, each in self.deployments.items()}
        return {
            pool: each
            for pool, each in following.items()
            if not (each.written and lasting.get(pool, set()).issuperset(each.written))
        }


class PushRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """`text` is the new version. `restores` is the number of an earlier one, which is the default for `text`.

    `may_be_unused` allows a name that no running balancer includes, although they include others.
    """

    name: str
    text: str = ""
    restores: int = 0
    author: Annotated[str, msgspec.Meta(max_length=100)] = ""
    dry_run: bool = False
    force: bool = False
    may_be_unused: bool = False


type Result = Literal["running", "done", "refused", "rolled_back", "incomplete"]


class Conflict(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of a stale base and of the current version. `base` is 0 if the cluster does not have its text."""

    base: int
    current: int


class Push(msgspec.Struct, kw_only=True):
    """The progress of a push. `lines` only grows. `summary` is set together with the final `result`."""

    id: str
    result: Result = "running"
    lines: list[str] = []
    summary: str = ""
    stored: Version | None = None
    conflict: Conflict | None = None
