"""The laws about what the members apply, and about the answers that the operator and the clients get.

members   the membership changes only as the operator's commands allow. A confirmed change has happened and stays, and a
          refused change never happens.
keys      all members make the same changes in a revision, and only clients cause them: `status` writes nothing
writes    an acknowledged write stays, unless a restore goes back to a backup from before the write
locks     a lock has one holder, and fencing tokens rise, also after a restore
late      a late copy of a holder's write does not undo a later write
ends      a member stays down only if it was removed, or if its data was lost or is an old copy

steps.py checks what must happen in time.
"""

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, Literal

from balancer.client.grant import Grant
from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.revision_log import Changes

if TYPE_CHECKING:
    from tests.simulation.operations.machine import Machine
    from tests.simulation.operations.world import World

type Role = Literal["absent", "learner", "voter"]
PREFIX = b"client/"
"""All keys of the clients begin with this."""
POSITION = PREFIX + b"position"
"""The holders of the lock write rising numbers to this key."""


class Laws:
    """Checks the laws. `roles` has the roles by name in the newest membership that any member has applied."""

    def __init__(self, world: World) -> None:
        self.roles: dict[str, Role] = {}
        self.revision = 0  # the newest that any member has applied
        self.acknowledged: dict[bytes, int] = {}  # the revision of each key; no key is written twice
        self._world = world
        self._counts: Counter[str] = world.counts
        self._index = 0
        self._allowed: dict[str, set[Role]] = {}
        self._changes: dict[int, Changes] = {}
        self._holder: Grant | None = None
        self._token = 0
        self._position = 0

    def founded(self, names: Iterable[str]) -> None:
        """Called before a new cluster begins. The holder of a lock may notice a restore late."""
        self.roles = dict.fromkeys(names, "voter")
        self._allowed = {name: {"voter"} for name in self.roles}
        self._index, self._holder = 0, None

    # ---- members

    def role(self, name: str) -> Role:
        return self.roles.get(name, "absent")

    def uses(self, index: int, membership: Membership) -> bool:
        """Called when a member has this membership after the entry `index`. Return whether the roles are new."""
        if index <= self._index:
            return False
        self._index, before = index, self.roles
        members = decode_members(membership.context)
        self.roles = {each.name: "voter" if each.node_id in membership.voters else "learner" for each in members}
        self._check_roles("a change took place although it was refused, or a confirmed change was undone")
        return self.roles != before

    def requested(self, name: str, role: Role) -> set[Role]:
        """Called before a command that gives a member this role. Return the roles that were possible before."""
        before = self._allowed.get(name, {"absent"})
        self._allowed[name] = before | {role}
        return before

    def answered(self, name: str, roles: set[Role], answer: str) -> None:
        """Called when an answer states that a member has one of these roles."""
        self._allowed[name] = roles
        self._check_roles(f"the answer was not true ({answer})")

    def _check_roles(self, problem: str) -> None:
        for name in sorted({*self.roles, *self._allowed}):
            allowed = self._allowed.get(name, {"absent"})
            if self.role(name) not in allowed:
                self._world.broken(f"{problem}: {name} is {self.role(name)}, not {' or '.join(sorted(allowed))}")

    def began(self, machine: Machine) -> None:
        """Called when a member serves."""

    def ended(self, machine: Machine, status: int) -> None:
        """Called when a member has ended by itself."""
        if status == EXIT_REMOVED and self.role(machine.name) != "absent":
            self._world.broken(f"{machine.name} ended as removed, but is a {self.role(machine.name)}")
        if status == EXIT_SUSPECT and not machine.may_be_suspect:
            self._world.broken(f"{machine.name} refuses its data: {machine.last_error}")

    # ---- keys

    def applied(self, machine: Machine, changes: Changes, revision: int) -> None:
        """Called when a member has made the changes of a revision."""
        if revision > self.revision:
            self._check_position(changes)
        self.revision = max(self.revision, revision)
        if self._changes.setdefault(revision, changes) != changes:
            self._world.broken(f"{machine.name} made other changes in revision {revision}: {changes}")
        if not all(kv.key.startswith(PREFIX) for kv in changes):
            self._world.broken(f"no client caused revision {revision}: {changes}")

    def _check_position(self, changes: Changes) -> None:
        for position in (int(kv.value) for kv in changes if kv.key == POSITION):
            if position < self._position:
                self._world.broken(f"the position went back from {self._position} to {position}")
            self._position = position

    def written(self, key: bytes, revision: int) -> None:
        self.acknowledged[key] = revision
        self._counts["acknowledged writes"] += 1

    def went_back(self, revision: int, needed: int) -> None:
        """Called when a backup of `revision` replaces the cluster. It must have the changes up to `needed`."""
        if revision < needed:
            self._world.broken(f"the backup ends at revision {revision}, before {needed}")
        self.acknowledged = {key: at for key, at in self.acknowledged.items() if at <= revision}

    def check_writes(self, needed: dict[bytes, int], kvs: Iterable[KeyValue]) -> None:
        """Check a read of all keys. `needed` has the writes that were acknowledged before it began."""
        found = {kv.key: kv.mod_revision for kv in kvs}
        for key, revision in needed.items():
            if found.get(key) != revision:
                self._world.broken(f"the write of {key!r} in revision {revision} is lost: found {found.get(key)}")
        self._counts["writes found again"] += len(needed)

    def granted(self, grant: Grant) -> None:
        """Called when a client gets the lock."""
        if self._holder is not None and self._holder.held:
            self._world.broken(f"the lock is held with the tokens {self._holder.token} and {grant.token}")
        if grant.token <= self._token:
            self._world.broken(f"the lock is given with token {grant.token} after {self._token}")
        self._holder, self._token = grant, grant.token
        self._counts["locks held"] += 1
