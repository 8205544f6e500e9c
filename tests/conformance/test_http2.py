"""Conformance tests of the daemon's HTTP/2 from outside. The daemon passes each case however its frames are split."""

import pytest

from balancer.protocols.http2.session import MISSING, VERSION
from tests.conformance.http2.catalogue import HTTP2_CASES
from tests.conformance.http2.model import Http2Case
from tests.conformance.session import Modes, Session, all_modes, by_rule, further_modes, plain_mode, report
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)

_OLD = [int(part) for part in VERSION.split(".")[:2] if part] < [1, 50]  # old versions accept white space around values
CASES = [
    case for case in HTTP2_CASES if not (_OLD and case.name.startswith(("http2-value-space", "http2-value-tab-b")))
]
RULES = by_rule(CASES)


@pytest.mark.timeout(900)  # up to 47 cases, and on a busy machine each may need seconds
@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("modes", others_in_ci([plain_mode, further_modes]))
def test_all_cases_of_a_rule(session: Session, rule: str, modes: Modes) -> None:
    failures = session.failures(RULES[rule], modes)
    assert not failures, "\n".join(failures)


@pytest.mark.full
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_case_in_every_way(session: Session, case: Http2Case) -> None:
    modes = all_modes(case)
    problems = session.problems(case, modes)
    assert not problems, report(case, problems, modes)
