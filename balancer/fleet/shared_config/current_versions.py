"""The current version of each shared configuration, as this balancer has last verified it.

After a restore, the store may have an earlier version than this balancer. Then it stores its own again.

Invariant: a key that is missing, unsigned or damaged changes no version in use. It only becomes a complaint.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

from balancer.admin.shared_config import Version
from balancer.admin.tokens import Tokens
from balancer.client.errors import RefusedError
from balancer.clock import monotonic
from balancer.cluster.store.responses import JUMP_LEAST
from balancer.config.reading.shared_parts import SECRETS
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import LOOK_EVERY, KeySpace
from balancer.fleet.keys import SHARED, VERSIONS
from balancer.fleet.link import Reached
from balancer.fleet.saved.saved_shared import Copy
from balancer.fleet.shared_config.stored_secrets import StoredSecrets
from balancer.fleet.shared_config.stored_versions import Snapshot, StoredVersions
from balancer.fleet.values import History

PART: Final = "shared configurations"
NO_VERSION: Final = "the cluster has no version of it"
NO_TOKEN: Final = "secrets need the cluster token; set `token_file` in `coordination`, and run `balancer upgrade`"
_READ_WITHIN: Final = 3.0  # seconds


class CurrentVersions:
    """`copies` also has the names that this balancer does not include, so that a reload can begin to include them.

    `complaints` says why a key was not accepted. `seen` is the last reading, from the time `seen_at`.
    """

    def __init__(
        self, keys: KeySpace, saved: Mapping[str, Copy], included: Callable[[], Collection[str]], changed: asyncio.Event
    ) -> None:
        self.copies = dict(saved)
        self.complaints: dict[str, str] = {}
        self.seen = Snapshot(0, {}, 0)
        self.seen_at = 0.0
        self._keys = keys
        self._link = keys.link
        self._verified_with = Tokens()  # those of the last reading
        self._included = included
        self._changed = changed
        self._outdated = asyncio.Event()

    @property
    def has_cluster_token(self) -> bool:
        return self._keys.token.current is not None

    async def store_of(self, name: str) -> StoredVersions:
        """Raises UnreadableJsonError for the secrets, if there is no cluster token."""
        ring, known = await self._keys.keyring(), self.copies.get(SECRETS)
        if name != SECRETS:
            return StoredVersions(self._keys, ring)
        if ring.token is None:
            raise UnreadableJsonError(self._keys.token.problem or NO_TOKEN)
        return StoredSecrets(self._keys, ring, "" if known is None else known.text)

    def read_again(self) -> None:
        self._outdated.set()

    async def refresh(self) -> bool:
        """Read the cluster now. Returns False if it does not answer soon."""
        asked_at = monotonic()
        self.read_again()
        while self.seen_at < asked_at and monotonic() < asked_at + _READ_WITHIN:
            await asyncio.sleep(LOOK_EVERY)
        return self.seen_at >= asked_at

    async def notice_new_token(self) -> None:
        if await self._keys.signers() != self._verified_with:
            self.read_again()

    def complaint(self, name: str) -> str:
        """Return why the cluster's version of `name` is not known, or "". Before the first reading, that is ""."""
        if self.seen.revision and name not in self.copies:
            return self.complaints.get(name, NO_VERSION)
        return self.complaints.get(name, "")

    async def run(self) -> None:
        def outdate(_: object) -> None:
            self.read_again()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep_following(f"changes of {PART}", SHARED, read=outdate, apply=outdate))
            await self._outdated.wait()
            tasks.create_task(self._link.keep(PART, self._keep_reading))

    async def _keep_reading(self, reached: Reached) -> None:
        while True:
            self._outdated.clear()
            await self._read()
            reached()
            self._changed.set()
            await self._outdated.wait()

    async def _read(self) -> None:
        began = monotonic()
        ring = await self._keys.keyring()
        stored, self._verified_with = StoredVersions(self._keys, ring), ring.signers
        snapshot = await stored.snapshot()
        copies: dict[str, Copy] = {}
        complaints: dict[str, str] = {}
        for name in dict.fromkeys((SECRETS, *self._included(), *sorted(snapshot.histories))):
            try:
                copy = await self._copy(name, stored.history_in(snapshot.histories.get(name)), snapshot)
                complaint = "" if copy else NO_VERSION
            except UnreadableJsonError as error:
                copy, complaint = None, f"the cluster's version is ignored, because {error}"
            if known := copy or self.copies.get(name):
                copies[name] = known
            if complaint and (known or name in self._included() or (name == SECRETS and complaint != NO_VERSION)):
                complaints[name] = complaint
            if len(copies.keys() - {SECRETS}) == VERSIONS.most:
                break
        self.copies, self.complaints, self.seen, self.seen_at = copies, complaints, snapshot, began

    async def _copy(self, name: str, history: History | None, snapshot: Snapshot) -> Copy | None:
        if history is None:
            return None
        known = self.copies.get(name)
        key = snapshot.histories[name]
        if known is not None and _is_ahead(known, history[-1], snapshot.revision - key.mod_revision):
            stored = await self.store_of(name)
            with suppress(RefusedError):  # a full store or a narrow role must not bring the old version back
                # The texts in between are lost. If another balancer comes first, the watch brings a new reading.
                await stored.commit(name, (*history, known.history[-1]), known.text, previous=key)
            return known
        if known is not None and known.history[-1].digest == history[-1].digest:
            return Copy(history, known.text)
        stored = await self.store_of(name)
        return Copy(history, await stored.text(name, history[-1], snapshot.revision))


def _is_ahead(known: Copy, stored: Version, age: int) -> bool:
    """`age` is in revisions. If `known` does not reach back far enough, it shows the jump of a restore."""
    return stored in known.history[:-1] or (stored.number < known.history[0].number and age >= JUMP_LEAST)
