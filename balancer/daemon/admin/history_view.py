"""Answers the request of `balancer history`, and adds the upgrades of this balancer to the history."""

import secrets
from collections.abc import Iterator
from typing import TYPE_CHECKING

from balancer import __version__
from balancer.admin.api import json_response, reading
from balancer.admin.authors import NOBODY, Author
from balancer.admin.decisions import PATH, Decisions
from balancer.daemon.admin.operator import Operator
from balancer.daemon.messages.takeover import Past
from balancer.daemon.part import Part, Stage, task
from balancer.transport.api.http_server import Request, Response

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.parts import ClusterParts


class HistoryView(Part):
    """The successor records an upgrade, because the predecessor no longer writes the state."""

    def __init__(self, operator: Operator, cluster: ClusterParts | None, *, has_predecessor: bool) -> None:
        self._operator = operator
        self._local = operator.history
        self._cluster = cluster
        self._before = self._local.release  # the version that ran here last, or "" if unknown
        self._is_upgrade = has_predecessor or self._before not in ("", __version__)
        self._author = NOBODY
        self.paths = {PATH: reading(self._answer)}

    async def _answer(self, _request: Request) -> Response:
        entries, error = ([], "") if self._cluster is None else await self._cluster.history.entries()
        return json_response(Decisions(self._local.merged_with(entries), error))

    def hand_over(self) -> Iterator[Past]:
        author = self._operator.upgraded_by
        yield Past(upgrade=(__version__, author.by, author.message))

    def inherit(self, past: Past) -> None:
        if past.upgrade is not None:
            self._before, self._author = past.upgrade[0], Author(*past.upgrade[1:])

    @task(Stage.SOLE, "history")
    async def record_upgrade(self) -> None:
        versions = f"from {self._before} to {__version__}" if self._before else f"to {__version__}"
        if self._is_upgrade and self._cluster is None:
            self._local.record(self._author, f"upgrade {versions}")
        elif self._is_upgrade and self._cluster is not None:
            self._local.share(secrets.token_hex(8), self._author, f"upgrade of {self._cluster.link.name} {versions}")
