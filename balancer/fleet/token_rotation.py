"""Moves the stored values to a new cluster token, and from the admin token to the first cluster token.

Each balancer reports the fingerprints of its tokens. All of them sign and encrypt with the first token that every
running balancer has, and `renewal` changes all other values. So the machines may get a new file in any order.
"""

import asyncio
from collections.abc import Mapping, Sequence
from math import inf
from typing import Final

from balancer.admin.api import Paths, json_response, reading
from balancer.admin.problems.kinds import TOKEN_DIFFERS, TOKEN_ROTATION, Problem
from balancer.admin.token_rotation import PATH, RotationState
from balancer.admin.tokens import Tokens
from balancer.fleet.key_space import KeySpace
from balancer.fleet.link import Reached
from balancer.fleet.presence.reports import NOT_REPORTED, Reports
from balancer.fleet.presence.roster import Roster
from balancer.fleet.renewal import Renewal
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.ticks import sleep_about

LOOK_EVERY: Final = 0.5  # seconds between two comparisons of the reports, while there are several keys
READ_EVERY: Final = 30.0  # seconds between two readings of values that needed no change


def common_token(fingerprints: Mapping[str, Sequence[str]]) -> str | None:
    """Return the fingerprint with which all write, or None if they share none. All balancers get the same result."""
    in_order = fingerprints[min(fingerprints)]
    return next((each for each in in_order if all(each in own for own in fingerprints.values())), None)


class TokenRotation:
    def __init__(self, keys: KeySpace, reports: Reports, roster: Roster) -> None:
        self.paths: Paths = {PATH: reading(self._state)}
        self._renewal = Renewal(keys)
        self._link = keys.link
        self._signers = keys.signers
        self._reports = reports
        self._token = keys.token
        self._roster = roster
        self._changed = asyncio.Event()
        self._settled: Tokens | None = None  # with these keys, the last reading found nothing to write
        self._has_several_keys = False
        keys.token.listeners.append(self._changed.set)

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
                    found = await self._renewal.renew()
                    self._settled, read_at = None if found else signers, now()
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
