"""What each token allows, and what readers without full access do not see."""

import pytest

from balancer.admin.problems import kinds
from balancer.admin.tokens import Access, Tokens, problems_without_values, without_values
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent


@pytest.mark.parametrize(
    ("tokens", "accesses"),
    [
        (Tokens(), [Access.READ, Access.READ, Access.READ]),
        (Tokens(generated="right"), [Access.READ, Access.READ, Access.FULL]),
        (Tokens(full="right"), [Access.NONE, Access.NONE, Access.FULL]),
        (Tokens(full="other", read="right"), [Access.NONE, Access.NONE, Access.READ]),
    ],
)
def test_full_access_always_needs_a_token(tokens: Tokens, accesses: list[Access]) -> None:
    assert [tokens.access(header) for header in ("", "Bearer ", "Bearer right")] == accesses


def test_readers_see_no_text_that_quotes_a_file_a_label_or_a_program() -> None:
    problems = [
        kinds.FILE_REFUSED.problem("refused", details=("a.yaml:1:2: `SECRET` is no number",)),
        kinds.FUNCTION_DOWN.problem("a.py:check: its process cannot start: KeyError: SECRET", reason="a.py:check"),
        kinds.CONTAINERS.problem("shop: middleware auth: `SECRET` is no hash", reason=kinds.OF_LABELS),
        kinds.CONTAINERS.problem("the API unix:/a does not answer: refused"),
    ]
    shown = problems_without_values(problems)
    assert "SECRET" not in str(shown)
    assert shown[0].details[0].startswith("a.yaml:1:2: ")
    assert [each.text.partition(": ")[0] for each in shown[1:3]] == ["a.py:check", "shop"]
    assert shown[3] == problems[3]
    for event, field in (
        (events.UPGRADE_FAILED, "error"),
        (events.LABELS_REFUSED, "problem"),
        (events.FUNCTION_PRINTED, "text"),
        (events.FUNCTION_FAILED, "error"),
        (events.SCRIPT_REPORTED_ERRORS, "message"),
    ):
        fields = without_values(LoggedEvent(0.0, "error", event, {"pool": "app", field: "SECRET"}))
        assert fields == {"pool": "app", field: "the log has the text"}
