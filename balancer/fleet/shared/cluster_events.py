"""Adds to the history what happens to the cluster itself: members come and go, tokens rotate, a backup is restored.

No command at a balancer does these things, so each balancer watches for them.

Invariant: all balancers give an event the same name, so the history has it once.
"""

from contextlib import suppress
from typing import Final

from balancer.admin.authors import NOBODY
from balancer.cluster.store.errors import CoordinationError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.member.messages import MemberReport
from balancer.fleet.saved.history import History
from balancer.transport.scheduling.ticks import sleep_about

LOOK_EVERY: Final = 1.0  # seconds


class ClusterEvents:
    def __init__(self, keys: KeySpace, history: History) -> None:
        self._keys = keys
        self._history = history
        self._tokens: tuple[str, ...] = ()
        self._members: dict[int, str] = {}  # the names, by id
        self._members_read_for: object = None
        self._restore = ""

    async def run(self) -> None:
        member = self._keys.link.member
        while True:
            self._compare_tokens(self._keys.token.fingerprints)
            if member is not None and member.report is not None:
                self._note_restore(member.report.restore)
                with suppress(CoordinationError):  # `Membership` reports it, and the next look tries again
                    await self._compare_members(member.report)
            await sleep_about(LOOK_EVERY)

    def _compare_tokens(self, tokens: tuple[str, ...]) -> None:
        before, self._tokens = self._tokens, tokens
        if len(tokens) > 1 and set(tokens) != set(before):
            what = f"rotation of the cluster token began: {tokens[0]} replaces {tokens[1]}"
            self._history.share(f"tokens-{'-'.join(sorted(tokens))}", NOBODY, what)
        for old in set(before).difference(tokens):
            self._history.share(f"retired-{old}", NOBODY, f"rotation of the cluster token ended: {old} is retired")

    def _note_restore(self, restore: str) -> None:
        if restore and restore != self._restore:
            self._restore = restore
            self._history.share(f"restore-{restore}", NOBODY, "the cluster was restored from a backup")

    async def _compare_members(self, report: MemberReport) -> None:
        """A member without a lease may still be catching up. One that replaces another has its name, but a new id."""
        state = report.members, report.tolerance and report.tolerance.learners
        if state == self._members_read_for or self._keys.nodes.lease is None:
            return
        members = {each.ID: each.name or f"{each.ID:x}" for each in await self._keys.link.client.members()}
        before, self._members, self._members_read_for = self._members or members, members, state
        for word, names, others in (("removed", before, members), ("added", members, before)):
            for number in sorted(names.keys() - others.keys()):
                self._history.share(f"{word}-{number:x}", NOBODY, f"member {names[number]} was {word}")
