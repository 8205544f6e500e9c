"""Moves the stored values to a new cluster token, and from the admin token to the first cluster token.

Each balancer reports the fingerprints of its tokens. All of them sign and encrypt with the first token that every
running balancer has, and write each value again that has another one. So the machines may get a new file in any order.

Invariant: a value is written again only if it is valid, and only if nobody has changed it since it was read.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from balancer.admin.api import Paths, json_response, reading
from balancer.admin.problems.kinds import TOKEN_DIFFERS, TOKEN_ROTATION, Problem
from balancer.admin.token_rotation import PATH, RotationState
from balancer.admin.tokens import Tokens
from balancer.client.kv import modified_at, put
from balancer.fleet.decisions.shared_values import OTHERS
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.reports import NOT_REPORTED, Reports
from balancer.fleet.presence.roster import Roster
from balancer.fleet.shared import deployment_keys
from balancer.fleet.shared.cluster_decisions import signed_again
from balancer.fleet.signed_keys import sign_again
from balancer.fleet.token_watch import TokenWatch
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.ticks import sleep_about

LOOK_EVERY: Final = 0.5  # seconds between two comparisons of the reports, while there are several keys
READ_EVERY: Final = 30.0  # seconds between two readings of values that needed no change

type Renewal = Callable[[], Awaitable[int]]
"""Writes the values of one kind again that have another token. Returns the number of such values that it found."""


def common_token(fingerprints: Mapping[str, Sequence[str]]) -> str | None:
    """Return the fingerprint with which all write, or None if they share none. All balancers get the same result."""
    in_order = fingerprints[min(fingerprints)]
    return next((each for each in in_order if all(each in own for own in fingerprints.values())), None)


class TokenRotation:
    """Call `connect` first."""

    def __init__(self, link: ClusterLink, reports: Reports, token: TokenWatch, roster: Roster) -> None:
        self.paths: Paths = {PATH: reading(self._state)}
        self.renewals: list[Renewal] = [partial(self.sign_values, deployment_keys.PREFIX), self._sign_backends]
        self._link = link
        self._reports = reports
        self._token = token
        self._roster = roster
        self._changed = asyncio.Event()
        self._settled: Tokens | None = None  # with these keys, the last reading found nothing to write
        self._has_several_keys = False
        token.listeners.append(self._changed.set)

    def connect(self, signers: Callable[[], Awaitable[Tokens]]) -> None:
        self._signers = signers

    async def run(self) -> None:
        await self._link.keep("cluster token", self._follow)

    async def _follow(self, reached: Reached) -> None:
        now = asyncio.get_running_loop().time
        self._settled = None  # after an interruption, the store may have been restored from a backup
        read_at = -inf
        while True:
            self._changed.clear()
            signers = await self._signers()
            self._has_several_keys = bool(signers.others)
            if not self._has_several_keys and signers == self._settled:
                reached()
                await self._changed.wait()
                continue
            if not self._has_several_keys or self.agree():  # even with one key, a stored text may be plain
                signers = await self._signers()
                if signers != self._settled or now() > read_at + READ_EVERY:
                    found = [await renew() for renew in self.renewals]
                    self._settled, read_at = None if any(found) else signers, now()
                    reached()
            await sleep_about(LOOK_EVERY)

    def agree(self) -> bool:
        """Choose the token that signs. Returns whether all running balancers have reported, and this one may write."""
        reports = self._reports.of_live()
        if any(each.reason != NOT_REPORTED and not each.tokens for each in reports.values()):
            self._token.prefer(None)  # no further report can change this
        if self._link.name not in reports or any(each.reason == NOT_REPORTED for each in reports.values()):
            return False
        common = common_token({name: report.tokens for name, report in reports.items()})
        if common is None and all(report.tokens for report in reports.values()):
            return False
        self._token.prefer(common)
        return reports[self._link.name].tokens == self._token.fingerprints

    async def sign_values(self, prefix: str) -> int:
        """A `Renewal` for the values of `signed_keys`."""
        client, signers = self._link.client, await self._signers()
        return sum([await sign_again(client, stored, signers) for stored in (await client.get_prefix(prefix)).kvs])

    async def _sign_backends(self) -> int:
        client, signers = self._link.client, await self._signers()
        found = 0
        for stored in (await client.get_prefix(f"{OTHERS}backend/")).kvs:
            with suppress(UnicodeDecodeError):
                if value := signed_again(stored.key.decode(), stored.value, signers):
                    await client.txn([modified_at(stored.key, stored.mod_revision)], then=[put(stored.key, value)])
                    found += 1
        return found

    def problems(self) -> list[Problem]:
        own = self._token.fingerprints
        if not own:
            return []
        if obstacle := self._obstacle():
            return [obstacle]
        if len(own) > 1:
            return [TOKEN_ROTATION.problem(f"the old cluster token {own[1]} is no longer needed, but still valid")]
        return []

    async def _state(self, request: Request) -> Response:
        await self._roster.missing()  # reads the known balancers again
        own = self._token.fingerprints
        return json_response(RotationState(own, self._obstacle() if own else None))

    def _obstacle(self) -> Problem | None:
        """Return why a balancer or a stored value may still depend on another key than the first token."""
        own = self._token.fingerprints
        reports = {name: each for name, each in self._reports.of_live().items() if name != self._link.name}
        reported = {name: each.tokens for name, each in reports.items() if each.reason != NOT_REPORTED}
        if foreign := [name for name, tokens in reported.items() if not set(tokens) & set(own)]:
            listed = ", ".join(f"{name} has {' and '.join(reported[name]) or 'none'}" for name in foreign)
            return TOKEN_DIFFERS.problem(f"this balancer has the cluster token {' and '.join(own)}, but {listed}")
        if len(own) > 1:
            lacking = [name for name in reports if own[0] not in reported.get(name, ())]
            if obstacle := self._obstacle_among_balancers(own[0], lacking):
                return obstacle
        elif not self._has_several_keys:
            return None
        if self._settled is None or self._settled.full != self._token.first_signing_key:
            text = f"not all stored values have the cluster token {own[0]} yet"
            remedy = "Wait, and keep the old token. If this lasts, check that all files have the new token first."
            return TOKEN_ROTATION.problem(text, remedy=remedy)
        return None

    def _obstacle_among_balancers(self, new: str, lacking: Sequence[str]) -> Problem | None:
        if not self._roster.is_current:
            text = f"this balancer does not reach its cluster, so it cannot tell who has the new cluster token {new}"
            return TOKEN_ROTATION.problem(text, remedy="Keep the old token until the cluster answers.")
        if lacking:
            text = f"the new cluster token {new} is missing at {', '.join(lacking)}"
            remedy = "Copy the file with both tokens to all machines. Stop a balancer that must not get it."
            return TOKEN_ROTATION.problem(text, remedy=remedy)
        if missing := self._roster.last_missing():
            text = f"the new cluster token {new} was not seen at balancers that are not running: {', '.join(missing)}"
            removal = self._roster.removal_of(missing[0])
            remedy = f"Start them with both tokens. Remove each that is gone for good, as with `{removal}`."
            return TOKEN_ROTATION.problem(text, remedy=remedy)
        return None
