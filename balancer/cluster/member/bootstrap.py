"""Starts a member for the first time. It carries out the decisions of bootstrap_rules.py.

The caller proceeds in this order:

1. Call `load_origin`. If it returns None, call `new_origin` and `save_origin`.
2. If `begun` is false in the origin, answer questions of other members with `Bootstrap.answer`, and await `run`.
3. Create the log. If an earlier start crashed between this step and the next one, the log exists already: open it.
4. Await `begin()`, which saves `begun`. Only then may the member vote. So if a later start finds `begun` but no log,
   the member has lost its votes.
"""

import asyncio
import contextlib
import hashlib
import os
import shlex
from collections import deque
from collections.abc import Awaitable, Callable
from random import Random
from typing import ClassVar

import msgspec

from balancer.backoff import Backoff
from balancer.cluster.engine.interface import EngineName
from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.member.bootstrap_rules import Agree, Begin, Decision, Origin, Own, Refuse, Wait, answer_of, decide
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Listed, Member
from balancer.cluster.peers.link import REASONS_KEPT
from balancer.cluster.procedures import MOVE, START_EMPTY
from balancer.cluster.storage.disk import Disk, OsDisk
from balancer.cluster.storage.errors import EXIT_SUSPECT, REJOIN, IdentityError
from balancer.errors import BalancerError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

ORIGIN = "origin"
BACKUP = "backup"
"""If a member founds a cluster from a backup, this file is its copy of the backup (restored_start.py)."""
_TEMPORARY = "origin.new"
# A data directory with only these entries counts as empty. A crash can leave `origin.new` or a backup without an
# origin. The file system creates `lost+found`, and the supervisor `address`.
_NO_DATA = {_TEMPORARY, BACKUP, "lost+found", "address"}
_MAGIC = b"BLNCRORG1\n"
_DIGEST = 16
_PAUSE_FIRST, _PAUSE_MAX = 0.1, 1.0  # seconds between two rounds of questions


class _Stored(msgspec.Struct, frozen=True):
    """The content of the file `origin`. Stored files also have the key `origin`, or are a bare `Origin`."""

    with_engine: Origin | None = None
    origin: Origin | None = None


_encode = msgspec.msgpack.Encoder().encode
_decode_origin = msgspec.msgpack.Decoder(Origin).decode
_decode_stored = msgspec.msgpack.Decoder(_Stored).decode


class StartRefusedError(BalancerError):
    """This member must not start in its present state. The message has the reason and the commands that help."""

    exit_code: ClassVar[int] = EXIT_SUSPECT


# ---- the file `origin`


def new_origin(name: str) -> Origin:
    """Create the origin of an empty data directory with a random uuid. Save it before any other member learns of it."""
    return Origin(name, os.urandom(16))


def save_origin(disk: Disk, origin: Origin) -> None:
    """Write the origin durably and atomically. Blocks."""
    body = _encode(_Stored(origin))
    if _TEMPORARY in disk.names():
        disk.unlink(_TEMPORARY)
    file = disk.create(_TEMPORARY)
    try:
        file.write(_MAGIC + _digest(body) + body, 0)
        file.sync()
    finally:
        file.close()
    disk.rename(_TEMPORARY, ORIGIN)
    disk.sync_directory()


def load_origin(disk: Disk) -> Origin | None:
    """Return the saved origin, or None for an empty directory. Blocks.

    Raises IdentityError for a directory that has data but no valid origin. Such a directory must never count as empty,
    because its member may have voted.
    """
    names = disk.names()
    if ORIGIN not in names:
        others = sorted(set(names) - _NO_DATA)
        if others:
            raise IdentityError(f"the data directory has no file `{ORIGIN}`, but {', '.join(others[:5])}. {REJOIN}")
        return None
    data = disk.read(ORIGIN)
    start = len(_MAGIC)
    body = data[start + _DIGEST :]
    if not data.startswith(_MAGIC) or data[start : start + _DIGEST] != _digest(body):
        raise IdentityError(f"the file `{ORIGIN}` in the data directory is damaged. {REJOIN}")
    try:
        stored = _decode_stored(body)
        origin = stored.with_engine or stored.origin or _decode_origin(body)
    except (msgspec.MsgspecError, ValueError) as error:
        raise IdentityError(f"the file `{ORIGIN}` in the data directory is of another version: {error}") from None
    if origin.newest_kind > max(EntryKind):
        raise IdentityError(
            "a newer release has written to the data directory, and this release cannot read its log: install the "
            "newer release again"
        )
    return origin


def origin_in(folder: str) -> Origin | None:
    """Return the origin in a data directory, or None if the directory is empty or unreadable."""
    try:
        return load_origin(OsDisk(folder)) if os.path.isdir(folder) else None
    except IdentityError, OSError:
        return None


def check_settings(origin: Origin, name: str, engine: EngineName, *, automatic: bool = False) -> None:
    """Raise StartRefusedError if a member with this name and this engine may not use the directory of `origin`."""
    if origin.name != name and automatic:
        raise StartRefusedError(
            f"the data directory belongs to member {origin.name}, not to {name}. The data is unchanged. If only the "
            f"name has changed, write `name: {shlex.quote(origin.name)}`. Otherwise, {START_EMPTY}. If the address "
            f"changes too, {MOVE}"
        )
    if origin.name != name:
        raise StartRefusedError(
            f"the data directory belongs to member {origin.name}, not to {name}. The data is unchanged: write `name: "
            f"{origin.name}` to use it. A member with another name needs an empty data directory"
        )
    if origin.begun and not origin.removed and origin.engine != engine:
        raise StartRefusedError(
            f"the data directory belongs to a cluster that runs {origin.engine}, but `coordination.embedded.engine` is "
            f"{engine}. The data is unchanged: write `engine: {origin.engine}` to use it. To change the engine, save a "
            "backup with `balancer cluster snapshot save`, and restore it on all members with `balancer cluster "
            "snapshot restore`"
        )


def _digest(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_DIGEST).digest()


# ---- questions to other members


class Bootstrap:
    """The first start of one member. `ask(address, question)` raises PeerError if no member answers."""

    def __init__(
        self, disk: Disk, own: Own, ask: Callable[[str, Ask], Awaitable[Answer]], rng: Random | None = None
    ) -> None:
        self.own = own
        self._disk = disk
        self._ask = ask
        self._backoff = Backoff(_PAUSE_FIRST, _PAUSE_MAX, jitter=rng or Random())
        self._asked_as: Origin | None = None  # in the last round of questions
        self._answers: dict[str, Answer] = {}
        self._unreached: dict[str, str] = {}
        self._askers: set[bytes] = set()
        self._news = asyncio.Event()
        self.waits_for = ""
        self._logged: deque[str] = deque(maxlen=REASONS_KEPT)  # since the words have changed

    def answer(self, question: Ask) -> Answer:
        """Answer another member's question with the data that this member has written durably."""
        if question.uuid not in self._askers and len(self._askers) < 100:
            self._askers.add(question.uuid)
            self._news.set()  # a new member asked, so ask all members again
        return answer_of(self.own)

    async def run(self) -> Begin:
        """Ask the other members until this member may found or join a cluster. Raises StartRefusedError."""
        while True:
            match await self._decide():
                case Begin() as begin:
                    return begin
                case Refuse(words):
                    raise StartRefusedError(words)
                case Agree(origin):
                    await self._save(origin)
                    log.info(events.FOUNDING_AGREED, name=origin.name, cluster=f"{origin.cluster_id:x}")
                case Wait(words):
                    await self._ask_again(words)

    async def _decide(self) -> Decision:
        return decide(self.own, self._answers)

    async def _ask_again(self, words: str) -> None:
        """A new origin needs no pause, because the other members may have agreed in the meantime."""
        if self._asked_as == self.own.origin:
            self._log_wait(words)
            await self._pause()
        self._asked_as = self.own.origin
        self._news.clear()
        await self._ask_all()

    async def _pause(self) -> float:
        """Wait for news, or until it is time to ask again. Return the seconds of a pause without news, else 0."""
        seconds = self._backoff.next_pause()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._news.wait()
            return 0.0
        return seconds

    async def begin(self, begin: Begin) -> None:
        """Record durably that this member may vote from now on. The caller must have created the log before."""
        origin = begin.recorded()
        await self._save(origin)
        log.info(events.MEMBER_BEGAN, name=origin.name, cluster=f"{origin.cluster_id:x}", node=f"{origin.node_id:x}")

    async def _save(self, origin: Origin) -> None:
        await asyncio.to_thread(save_origin, self._disk, origin)
        # Other members learn of the origin only after it is durable.
        self.own = Own(origin, self.own.listed, self.own.join)
        self._backoff.reset()

    async def _ask_all(self) -> None:
        """Ask the members in the configuration.

        If this member has already agreed to found a cluster, ask the members of that cluster instead.
        """
        origin = self.own.origin
        known: tuple[Listed, ...] | tuple[Member, ...] = origin.members or self.own.listed
        question = Ask(origin.name, origin.uuid)
        others = [(member.name, member.address) for member in known if member.name != origin.name]
        await asyncio.gather(*(self._ask_one(name, address, question) for name, address in others))

    async def _ask_one(self, name: str, address: str, question: Ask) -> None:
        try:
            self._answers[name] = await self._ask(address, question)
            self._unreached.pop(name, None)
        except PeerError as error:
            self._unreached[name] = str(error)

    @property
    def unreached(self) -> str:
        return "; ".join(f"{name}: {reason}" for name, reason in sorted(self._unreached.items()))

    def _log_wait(self, words: str) -> None:
        unreached = self.unreached
        if words != self.waits_for:
            self.waits_for = words
            self._logged.clear()
        if unreached not in self._logged:
            self._logged.append(unreached)
            log.warning(events.MEMBER_START_DELAYED, name=self.own.origin.name, reason=words, unreached=unreached)
