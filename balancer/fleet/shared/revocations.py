"""The revoked credentials, as one balancer knows them. `cluster.store.access_keys` has the keys of the revocations.

    /balancer/revocations-known/BALANCER  {"version": 1, "count": 3}

Invariant: a balancer never forgets a revocation. It saves each on its own disk, and writes it to the cluster again if
the key is missing there, as after the restore of an older backup.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

import msgspec

from balancer.admin.api import Paths, json_response, reading
from balancer.admin.authors import Author
from balancer.admin.change_requests import BadRequestError, decoded_body
from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.revocations import PATH, RevocationList, Revoke, Revoked
from balancer.client.kv import Operation, put
from balancer.cluster.store.access_keys import REVOKED, revocation_in, revocation_key
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, EventType, RangeResponse
from balancer.cluster.store.users import is_name
from balancer.credentials.rights import NamedCredential
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.presence.roster import Roster
from balancer.fleet.shared.history_keys import with_history
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response

log = get_logger()

CONFIRMED: Final = "/balancer/revocations-known/"
VERSION: Final = 1
TOTAL_MAX: Final = 10_000  # all go to the member process in one message
PER_NAME_MAX: Final = 100  # each later certificate of the name lists them all
CONFIRM_WITHIN: Final = 3.0  # seconds
_ASK_EVERY: Final = 0.05
_WRITTEN_AT_ONCE: Final = 100  # an etcd allows 128 operations in a transaction
_VALUE: Final = b'{"version":1}'
_PART: Final = "revoked credentials"


class _Saved(msgspec.Struct, frozen=True):
    version: int
    revoked: dict[str, list[str]]


class _Confirmation(msgspec.Struct, frozen=True):
    version: int
    count: int


class RevokedCredentials:
    """Call `connect` before `run`.

    `is_loaded` is False until this process has read the cluster. Until then, it may lack the revocations of its
    downtime, so it must not accept a certificate. `listeners` are called after each new revocation.
    """

    def __init__(self, link: ClusterLink, nodes: Nodes, roster: Roster) -> None:
        self.is_loaded = False
        self.listeners: list[Callable[[], None]] = []
        self.paths: Paths = {PATH: reading(self._list) | {"POST": self._revoke}}
        self._link = link
        self._nodes = nodes
        self._roster = roster
        self._file: SavedFile | None = None
        self._known: dict[str, frozenset[str]] = {}
        self._stored: set[tuple[str, str]] = set()  # those that the cluster has, as name and id
        self._changed = asyncio.Event()

    def connect(self, file: SavedFile) -> None:
        self._file = file
        try:
            saved = {} if file.content is None else decode(file.content, _Saved, VERSION).revoked
        except UnreadableJsonError as error:
            file.set_aside()
            log.warning(events.KEY_IGNORED, part=_PART, key=str(file.path), reason=str(error))
            return
        self._learn((name, each) for name, ids in saved.items() for each in ids)

    def by_name(self) -> dict[str, frozenset[str]]:
        return self._known.copy()

    def is_revoked(self, credential: NamedCredential) -> bool:
        return credential.is_revoked_by(self._known.get(credential.name, ()))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep_following(_PART, REVOKED, read=self._read, apply=self._apply))
            tasks.create_task(self._publish_changes())

    def _read(self, answer: RangeResponse) -> None:
        self._stored = {revocation_in(kv.key) for kv in answer.kvs}
        self._learn(self._stored)
        self.is_loaded = True
        self._changed.set()

    def _apply(self, event: Event) -> None:
        revocation = revocation_in(event.kv.key)
        if event.type is EventType.DELETE:
            self._stored.discard(revocation)
        else:
            self._stored.add(revocation)
            self._learn([revocation])
        self._changed.set()

    def _learn(self, revocations: Iterable[tuple[str, str]]) -> None:
        before = self._known.copy()
        for name, revocation in revocations:
            self._known[name] = self._known.get(name, frozenset()) | {revocation}
        if self._known == before:
            return
        self._changed.set()
        for listener in self.listeners:
            listener()
        if self._file is not None:
            saved = _Saved(VERSION, {name: sorted(ids) for name, ids in sorted(self._known.items())})
            self._file.save(msgspec.json.encode(saved) + b"\n")

    def _all(self) -> set[tuple[str, str]]:
        return {(name, each) for name, ids in self._known.items() for each in ids}

    async def _publish_changes(self) -> None:
        while not (self._known and self.is_loaded):
            await self._changed.wait()
            self._changed.clear()
        await self._link.keep(f"{_PART} of this balancer", self._publish)

    async def _publish(self, reached: Reached) -> None:
        """Write what the cluster lacks, and confirm what this balancer knows."""
        self._changed.clear()
        client, known = self._link.client, self._all()
        for missing in batched(sorted(known - self._stored), _WRITTEN_AT_ONCE, strict=False):
            await client.txn([], then=[put(revocation_key(*each), _VALUE) for each in missing])
        await client.put(CONFIRMED + self._link.name, msgspec.json.encode(_Confirmation(VERSION, len(known))))
        reached()
        await self._changed.wait()

    # ---- the admin API

    async def _list(self, request: Request) -> Response:
        await self._catch_up()
        return json_response(RevocationList(self._known))

    async def _catch_up(self) -> None:
        try:
            answer = await self._link.read_promptly(self._link.client.get_prefix(REVOKED, keys_only=True))
        except CoordinationError as error:
            raise OutOfReachError(f"the cluster cannot be reached: {error}") from None
        self._learn(revocation_in(kv.key) for kv in answer.kvs)

    async def _revoke(self, request: Request) -> Response:
        name = decoded_body(request, Revoke, '{"name": "ci"}').name
        if not is_name(name):
            raise BadRequestError(400, "bad_body", "no credential can have this name")
        await self._catch_up()
        if len(self._all()) >= TOTAL_MAX:
            raise RefusedChangeError(f"{TOTAL_MAX:,} revocations are the limit; rotate the cluster token instead")
        if len(self._known.get(name, ())) >= PER_NAME_MAX:
            raise RefusedChangeError(f"{PER_NAME_MAX} revocations of a name are the limit; rotate the cluster token")
        revocation = secrets.token_hex(6)
        try:
            await self._store(name, revocation, Author.from_headers(request.headers))
        except CoordinationError as error:  # a program must not keep its credential by filling the store
            raise UncertainChangeError(
                f"this balancer refuses {name} now, and tells the others as soon as the cluster stores it: {error}"
            ) from None
        finally:
            self._learn([(name, revocation)])
        return json_response(Revoked(await self._unconfirmed()))

    async def _store(self, name: str, revocation: str, author: Author) -> None:
        async def write(also: Sequence[Operation]) -> None:
            await self._link.client.txn([], then=[put(revocation_key(name, revocation), _VALUE), *also])

        await with_history(author, f"cluster credentials --revoke {name}", write)

    async def _unconfirmed(self) -> list[str]:
        """Wait for the running balancers, and return all that have not confirmed, also the missing ones."""
        count, waiting = len(self._all()), set(self._nodes.live) - {self._link.name}
        with suppress(TimeoutError, CoordinationError):  # the answer names those that are left
            async with asyncio.timeout(CONFIRM_WITHIN):
                while waiting:
                    await asyncio.sleep(_ASK_EVERY)
                    waiting -= _confirmers(await self._link.client.get_prefix(CONFIRMED), count)
        return sorted({*waiting, *self._roster.last_missing()} - {self._link.name})


def _confirmers(answer: RangeResponse, count: int) -> set[str]:
    names = set()
    for kv in answer.kvs:
        with suppress(UnreadableJsonError):  # it confirms nothing
            if decode(kv.value, _Confirmation, VERSION).count >= count:
                names.add(kv.key.decode(errors="replace").removeprefix(CONFIRMED))
    return names
