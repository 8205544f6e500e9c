"""Makes the report that this balancer publishes in its cluster, and serves the table of all balancers."""

from collections.abc import Callable, Sequence
from math import inf
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from balancer import __version__
from balancer.admin import balancers
from balancer.admin.api import json_response, reading
from balancer.admin.coalescing import Coalesced
from balancer.admin.problems.kinds import OF_OTHERS, Problem
from balancer.admin.status import Lately
from balancer.clock import monotonic
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.part import Part
from balancer.fleet.presence.report import FORMAT, PROBLEMS_MAX, TEXT_MAX, Report, name_of
from balancer.transport.api.http_server import Request, Response

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts
    from balancer.fleet.presence.incidents import Incidents

MEASURE_EVERY: Final = 5.0  # seconds; traffic and problems cost more than the rest of a report


class OwnReport(Part):
    """`served()` describes our certificates by host."""

    def __init__(self, view: AdminView, cluster: ClusterParts | None, served: Callable[[], dict[str, str]]) -> None:
        self._view = view
        self._cluster = cluster
        self._served = served
        self._traffic = Lately()
        self._local: list[str] = []  # the decisions for this balancer alone
        self._measured_at = -inf
        self._measured_with: dict[str, int] = {}  # the shared versions
        self._reported: Sequence[Problem] | None = None  # the problems from which `_incidents` were made
        self._incidents: tuple[Incidents, tuple[str, ...]] = ({}, ())
        self._measure = Coalesced(self._measure_now)
        self.paths = {balancers.PATH: reading(self._balancers)}

    async def current(self) -> Report:
        view, cluster = self._view, self._cluster
        assert cluster is not None, "only a balancer in a cluster has a report"
        if monotonic() >= self._measured_at + MEASURE_EVERY or self._versions() != self._measured_with:
            await self._measure()
        shared = self._measured_with  # a report must not pair a new version with the problems of the old one
        fingerprint = await view.fingerprint.of(view.config)
        servers = await cluster.releases.digest_of(view.config, self._served())
        traffic, listed = self._traffic, view.problem_view.latest
        if listed is not self._reported:
            self._reported = listed
            self._incidents = cluster.problems.to_report(listed, view.problem_view.onsets.problems)
        incidents, covered = self._incidents
        named = sorted(name_of(each) for each in listed if each.kind not in OF_OTHERS)
        reason = view.why_not_ready()
        return Report(
            release=__version__,
            format=FORMAT,
            ready=reason is None,
            reason=(reason or "")[:TEXT_MAX],
            has_listeners=bool(view.config.listeners),
            fingerprint=fingerprint,
            shared=shared,
            per_second=_rounded(traffic.per_second),
            errors_per_second=_rounded(traffic.errors / traffic.seconds),
            problems=tuple(named[:PROBLEMS_MAX]),
            problems_total=len(named),
            local_decisions=tuple(self._local),
            incidents=incidents,
            covered=covered,
            servers="" if cluster.follower.is_on_trial() else servers,
            tokens=cluster.token.fingerprints,
        )

    def _versions(self) -> dict[str, int]:
        return {} if self._cluster is None else self._cluster.follower.numbers()

    async def _measure_now(self) -> None:
        self._measured_at = monotonic()
        self._traffic = await self._view.last_minute()
        self._local = [each.words[:TEXT_MAX] for each in self._view.overrides() if each.is_local]
        if (more := len(self._local) - PROBLEMS_MAX + 1) > 1:
            self._local[-more:] = [f"and {more:,} more"]
        shared = self._versions()
        if self._view.problem_view.is_due() or shared != self._measured_with:
            await self._view.survey()
        self._measured_with = shared

    async def _balancers(self, request: Request) -> Response:
        if self._cluster is None:
            return json_response({"enabled": False})
        await self._measure()
        status = await self._cluster.roster.status(await self.current())
        return json_response(replace(status, floating_address=self._view.floating_address()))


def _rounded(rate: float) -> float:
    """Keep two significant digits, and at most one decimal."""
    return round(float(f"{rate:.2g}"), 1)
