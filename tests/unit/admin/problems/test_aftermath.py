"""Failed requests stop being a problem when the problem that has explained them ends."""

from datetime import UTC, datetime

import msgspec

from balancer.admin.kept_requests import KeptRequests
from balancer.admin.problems import kinds as problem_kinds
from balancer.admin.problems.aftermath import QUIET, Aftermath
from balancer.admin.problems.effects import Links, fold
from balancer.admin.problems.kinds import Problem
from balancer.telemetry.request_record import FAILED, RequestRecord

DEAD = problem_kinds.POOL_FAILING.problem("dead", pool="shop", reason="connect_failed")
FAILING = problem_kinds.REQUESTS_FAIL.problem("failed", pool="shop", reason="connect_failed")
NAMES = dict.fromkeys(("id", "client", "protocol", "method", "scheme", "host", "path", "listener", "route"), "")


class Watch:
    def __init__(self) -> None:
        self._kept = KeptRequests()
        self._aftermath = Aftermath(self._kept)

    def failed(self, at: float, reason: str = "connect_failed") -> None:
        fields = {"time": datetime.fromtimestamp(at, UTC), "pool": "shop", "status": 502, "reason": reason}
        self._kept.add([msgspec.convert(NAMES | fields | {"duration_ms": 0.0, "kept_as": FAILED}, RequestRecord)])

    def listed(self, now: float, *found: Problem) -> list[str]:
        folded: list[Problem] = []
        list(fold(found, Links({}, {}), folded))
        list(self._aftermath.drop(found, folded, now))
        return [each.text for each in folded]


def test_failed_requests_end_with_their_cause_and_return_with_a_new_failure() -> None:
    watch = Watch()
    watch.failed(100.0)
    assert watch.listed(100.0, DEAD, FAILING) == ["dead"]
    assert watch.listed(101.0, FAILING) == ["failed"]
    assert watch.listed(100.0 + QUIET, FAILING) == []
    watch.failed(105.0, "first_byte_timeout")
    assert watch.listed(110.0, FAILING) == []
    watch.failed(111.0)
    assert watch.listed(130.0, FAILING) == ["failed"]


def test_failed_requests_without_a_known_cause_stay() -> None:
    watch = Watch()
    watch.failed(100.0)
    assert [watch.listed(now, FAILING) for now in (100.0, 150.0)] == [["failed"]] * 2
