"""The generated pages of docs/reference/ are current."""

import pytest

from balancer.errors import OUTCOMES
from tests.docs.reference import FOLDER, PAGES, page


@pytest.mark.parametrize("name", PAGES)
def test_the_page_is_current(name: str) -> None:
    assert (FOLDER / name).read_text(encoding="utf-8") == page(name), "run: python -m tests.docs.reference"


def test_each_reason_is_listed_with_its_cause() -> None:
    text = page("reasons.md")
    assert [each for each in OUTCOMES.values() if f"| `{each.reason}` |" not in text or not each.cause] == []


def test_commands_are_listed_with_their_subcommands_and_options() -> None:
    lock = page("commands.md").partition("### balancer cluster lock\n")[2].partition("\n#")[0]
    assert "BALANCER_FENCING_TOKEN" in lock
    assert "`--ttl" in lock
    assert "`--endpoints" in lock
