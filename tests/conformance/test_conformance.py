"""Conformance tests of the daemon from outside. Each rule has cases, and the daemon passes each case however its bytes
are split.
"""

from collections import Counter
from pathlib import Path

import pytest

from tests.conformance.catalogue import CASES
from tests.conformance.http2.catalogue import HTTP2_CASES
from tests.conformance.model import Case
from tests.conformance.rows import GROUPS, ROWS
from tests.conformance.session import (
    AnyCase,
    Modes,
    Session,
    all_modes,
    by_rule,
    further_modes,
    plain_mode,
    report,
    sampled_modes,
)
from tests.conformance.table import HEADER, render_rules
from tests.support.running.tiers import others_in_ci

ALL_CASES: tuple[AnyCase, ...] = (*CASES, *HTTP2_CASES)
RULES = by_rule(CASES)


def test_every_rule_has_a_case_or_a_reason_for_having_none() -> None:
    covered = {row for case in ALL_CASES for row in case.rows}
    bare = [row.id for row in ROWS.values() if row.id not in covered and not row.not_applicable]
    assert not bare
    assert not [row.id for row in ROWS.values() if row.id in covered and row.not_applicable]


def test_every_case_belongs_to_existing_rules() -> None:
    assert not {row for case in ALL_CASES for row in case.rows} - set(ROWS)
    assert not [case.name for case in ALL_CASES if not case.rows]


def test_every_rule_belongs_to_a_group() -> None:
    assert {row.group for row in ROWS.values()} == set(GROUPS)


def test_case_names_are_unique() -> None:
    assert not [name for name, count in Counter(case.name for case in ALL_CASES).items() if count > 1]


def test_the_page_counts_every_rule(project: Path) -> None:
    page = (project / "docs/reference/conformance.md").read_text(encoding="utf-8")
    counts = Counter(row.group for row in ROWS.values())
    missing = [title for group, title in GROUPS.items() if f"| {title} | {counts[group]} |" not in page]
    assert not missing, "run `python -m tests.conformance` to write the page anew"
    assert page.startswith(HEADER)


def test_the_details_show_every_rule() -> None:
    details = render_rules([], [])
    assert not [row for row in ROWS if f"| {row} |" not in details]


def test_the_full_tier_can_split_each_case_at_every_byte_over_tcp_and_tls() -> None:
    case = next(case for case in CASES if case.splits and case.tls and case.reply_bytes)
    modes = all_modes(case)
    wanted = 2 * (2 + case.request_bytes - 1 + case.reply_bytes - 1)
    assert len(set(modes)) == len(modes) == wanted
    assert {*plain_mode(case), *further_modes(case)} <= set(modes)


@pytest.mark.timeout(900)  # up to 47 cases, and on a busy machine each may need seconds
@pytest.mark.parametrize("rule", RULES)
@pytest.mark.parametrize("modes", others_in_ci([plain_mode, further_modes]))
def test_all_cases_of_a_rule(session: Session, rule: str, modes: Modes) -> None:
    failures = session.failures(RULES[rule], modes)
    assert not failures, "\n".join(failures)


@pytest.mark.full(small="test_all_cases_of_a_rule")
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_case_in_every_way(session: Session, case: Case) -> None:
    modes = sampled_modes(case)
    problems = session.problems(case, modes)
    assert not problems, report(case, problems, modes)
