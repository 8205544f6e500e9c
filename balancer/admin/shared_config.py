"""What `balancer config` and the daemon tell each other at /api/v1/shared-config."""

from typing import Annotated, Final, Literal

import msgspec

PATH: Final = "/api/v1/shared-config"
PUSH_PATH: Final = f"{PATH}/push"
TEXT_MAX: Final = 768 * 1024  # bytes, enough for 10,000 backends; a request to the admin API or to etcd has about 1 MiB
KEPT: Final = 20  # versions of one name


class Version(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An entry of the history. `digest` is the SHA-256 of the text. `restores` is the target of a rollback."""

    number: int
    digest: str
    time: str
    author: str
    restores: int = 0


class Shared(msgspec.Struct, frozen=True, kw_only=True):
    """One version, and the history with the newest entry last. `note` says if these are only the saved ones."""

    name: str
    number: int
    text: str
    history: list[Version]
    note: str = ""


class PushRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Either `text` is the new version, or `restores` is the number of an earlier one.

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


class Push(msgspec.Struct, kw_only=True):
    """The progress of a push. `lines` only grows. `summary` is set together with the final `result`."""

    id: str
    result: Result = "running"
    lines: list[str] = []
    summary: str = ""
    stored: Version | None = None
