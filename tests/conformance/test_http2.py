"""Conformance tests of the daemon's HTTP/2 from outside. The daemon passes each case however its frames are split."""

import pytest

from balancer.protocols.http2.session import MISSING, VERSION
from tests.conformance.http2.catalogue import HTTP2_CASES
from tests.conformance.http2.model import Http2Case
from tests.conformance.session import (
    Modes,
    Session,
    by_rule,
    further_modes,
    plain_mode,
    report,
    sampled_modes,
)
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.skipif(bool(MISSING), reason=MISSING)

_REFUSES_PADDING = VERSION.startswith("1.49.")
CASES = [case for case in HTTP2_CASES if not (_REFUSES_PADDING and case.name.startswith("http2-padded-"))]
RULES = by_rule(CASES)


@pytest.mark.timeout(900)  # up to 47 cases, and on a busy machine each may need seconds
@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("modes", others_in_ci([plain_mode, further_modes]))
def test_all_cases_of_a_rule(session: Session, rule: str, modes: Modes) -> None:
    failures = session.failures(RULES[rule], modes)
    assert not failures, "\n".join(failures)


@pytest.mark.full(small="test_all_cases_of_a_rule")
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_case_in_every_way(session: Session, case: Http2Case) -> None:
    modes = sampled_modes(case)
    problems = session.problems(case, modes)
    assert not problems, report(case, problems, modes)
