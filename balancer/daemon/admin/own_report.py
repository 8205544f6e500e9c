"""Makes the report that this balancer publishes in its cluster, and serves the table of all balancers.

Invariant: a problem appears only with its place and kind. Its text can quote the configuration, and has numbers that
change all the time.
"""

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from balancer import __version__
from balancer.admin import balancers
from balancer.admin.api import Paths, json_response, reading
from balancer.admin.coalescing import Coalesced
from balancer.admin.status import Lately
from balancer.clock import monotonic
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.cluster.report import PROBLEMS_MAX, TEXT_MAX, Report
from balancer.transport.api.http_server import Request, Response

if TYPE_CHECKING:  # a balancer without a cluster does not import this module
    from balancer.daemon.cluster.roster import Roster

MEASURE_EVERY: Final = 5.0  # seconds; traffic and problems cost more than the rest of a report


class OwnReport:
    """`shared()` returns the version in use of each shared configuration. `paths` are those of the admin API."""

    def __init__(self, view: AdminView, roster: Roster | None, shared: Callable[[], dict[str, int]] = dict) -> None:
        self._view = view
        self._roster = roster
        self._shared = shared
        self._traffic = Lately()
        self._measured_at = -inf
        self._measured_with: dict[str, int] = {}  # the shared versions
        self._measure = Coalesced(self._measure_now)
        self.paths: Paths = {balancers.PATH: reading(self._balancers)}

    async def current(self) -> Report:
        view = self._view
        if monotonic() >= self._measured_at + MEASURE_EVERY or self._shared() != self._measured_with:
            await self._measure()
        shared = self._measured_with  # a report must not pair a new version with the problems of the old one
        fingerprint = await view.fingerprint.of(view.config)
        traffic, problems = self._traffic, view.problem_view.latest
        named = sorted(f"{each.place}: {each.kind}"[:TEXT_MAX] for each in problems)
        reason = view.why_not_ready()
        return Report(
            release=__version__,
            ready=reason is None,
            reason=(reason or "")[:TEXT_MAX],
            has_listeners=bool(view.config.listeners),
            fingerprint=fingerprint,
            shared=shared,
            per_second=_rounded(traffic.per_second),
            errors_per_second=_rounded(traffic.errors / traffic.seconds),
            problems=tuple(named[:PROBLEMS_MAX]),
            problems_total=len(problems),
        )

    async def _measure_now(self) -> None:
        self._measured_at = monotonic()
        self._traffic = await self._view.last_minute()
        shared = self._shared()
        if self._view.problem_view.is_due() or shared != self._measured_with:
            await self._view.survey()
        self._measured_with = shared

    async def _balancers(self, request: Request) -> Response:
        if self._roster is None:
            return json_response({"enabled": False})
        await self._measure()
        return json_response(await self._roster.status(await self.current()))


def _rounded(rate: float) -> float:
    """Keep two significant digits, and at most one decimal."""
    return round(float(f"{rate:.2g}"), 1)
