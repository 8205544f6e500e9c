"""The revoked credentials, as one balancer knows them. `cluster.store.access_keys` has the keys of the revocations.

Invariant: a balancer never forgets a revocation. It saves each on its own disk, and writes it to the cluster again if
the key is missing there, as after the restore of an older backup.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection, Iterable
from itertools import batched
from typing import Final

import msgspec

from balancer.admin.api import Paths, json_response, reading
from balancer.admin.authors import Author
from balancer.admin.change_requests import BadRequestError, decoded_body
from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.revocations import PATH, RevocationList, Revoke, Revoked
from balancer.cluster.store.access_keys import revocation_in, revocation_key
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.users import is_name
from balancer.credentials.rights import NamedCredential
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.host import StateFile
from balancer.fleet.key_space import AT_ONCE, KeySpace
from balancer.fleet.keys import REVOCATIONS_KNOWN, REVOKED, Put
from balancer.fleet.link import Reached
from balancer.fleet.presence.roster import Roster
from balancer.fleet.shared.history_keys import history_put
from balancer.fleet.values import Count, Mark
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response

log = get_logger()

VERSION: Final = 1
TOTAL_MAX: Final = 10_000  # all go to the member process in one message
PER_NAME_MAX: Final = 100  # each later certificate of the name lists them all
CONFIRM_WITHIN: Final = 3.0  # seconds
_PART: Final = "revoked credentials"


class _Saved(msgspec.Struct, frozen=True):
    version: int
    revoked: dict[str, list[str]]


class RevokedCredentials:
    """`is_loaded` is False until this process has read the cluster. Until then, it may lack the revocations of its
    downtime, so it must not accept a certificate. `tell` gets all revocations after each new one.
    """

    def __init__(
        self, keys: KeySpace, roster: Roster, file: StateFile, tell: Callable[[dict[str, frozenset[str]]], None]
    ) -> None:
        self.paths: Paths = {PATH: reading(self._list) | {"POST": self._revoke}}
        self._keys = keys
        self._link = keys.link
        self._roster = roster
        self._file = file
        self._tell = tell
        self._known: dict[str, frozenset[str]] = {}
        self._stored = keys.mirror(REVOKED, _PART, lambda kv: revocation_in(kv.key), self._follow)
        self._changed = asyncio.Event()
        try:
            saved = {} if file.content is None else decode(file.content, _Saved, VERSION).revoked
        except UnreadableJsonError as error:
            file.set_aside()
            log.warning(events.KEY_IGNORED, part=_PART, key=str(file.path), reason=str(error))
            return
        self._learn((name, each) for name, ids in saved.items() for each in ids)

    @property
    def is_loaded(self) -> bool:
        return self._stored.is_read

    def is_revoked(self, credential: NamedCredential) -> bool:
        return credential.is_revoked_by(self._known.get(credential.name, ()))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._stored.run())
            while not (self._known and self.is_loaded):
                await self._changed.wait()
                self._changed.clear()
            await self._link.keep(f"{_PART} of this balancer", self._publish)

    def _follow(self, names: Collection[str]) -> None:
        self._learn(self._stored.values[name] for name in names if name in self._stored.values)
        self._changed.set()

    def _learn(self, revocations: Iterable[tuple[str, str]]) -> None:
        before = self._known.copy()
        for name, revocation in revocations:
            self._known[name] = self._known.get(name, frozenset()) | {revocation}
        if self._known == before:
            return
        self._changed.set()
        self._tell(self._known.copy())
        saved = _Saved(VERSION, {name: sorted(ids) for name, ids in sorted(self._known.items())})
        self._file.save(msgspec.json.encode(saved) + b"\n")

    def _all(self) -> set[tuple[str, str]]:
        return {(name, each) for name, ids in self._known.items() for each in ids}

    async def _publish(self, reached: Reached) -> None:
        """Write what the cluster lacks, and confirm what this balancer knows."""
        self._changed.clear()
        known = self._all()
        for missing in batched(sorted(known.difference(self._stored.values.values())), AT_ONCE, strict=False):
            await self._keys.write(*(_put(*each) for each in missing))
        await self._keys.write(REVOCATIONS_KNOWN.put(self._keys.name, Count(count=len(known))))
        reached()
        await self._changed.wait()

    # ---- the admin API

    async def _list(self, request: Request) -> Response:
        await self._catch_up()
        return json_response(RevocationList(self._known))

    async def _catch_up(self) -> None:
        try:
            answer = await self._link.read_promptly(self._link.client.get_prefix(REVOKED.prefix, keys_only=True))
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
        entry = history_put(Author.from_headers(request.headers), f"cluster credentials --revoke {name}")
        try:
            await self._keys.write(_put(name, revocation), entry)
        except CoordinationError as error:  # a program must not keep its credential by filling the store
            raise UncertainChangeError(
                f"this balancer refuses {name} now, and tells the others as soon as the cluster stores it: {error}"
            ) from None
        finally:
            self._learn([(name, revocation)])
        count, own = len(self._all()), {self._keys.name}
        others = set(self._keys.nodes.live) - own
        late = await self._keys.unconfirmed(REVOCATIONS_KNOWN, others, lambda each: each.count >= count, CONFIRM_WITHIN)
        return json_response(Revoked(sorted(late.union(self._roster.last_missing()) - own)))


def _put(name: str, revocation: str) -> Put:
    return REVOKED.put(revocation_key(name, revocation).removeprefix(REVOKED.prefix), Mark())
