"""Checks that the comparison at random sites finds a small difference, and nothing else."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.fuzz.random_sites.comparison import RandomSite


@pytest.mark.ci
@pytest.mark.real_part("openssl")
def test_only_planted_differences_are_found(tmp_path: Path) -> None:
    with ExitStack() as stack:
        site = RandomSite(1, 150, tmp_path, stack)
        outcomes = []
        for word in ("planted", "plantEd"):
            edits = {"add": {"X-Word": word}}
            site.settings["routes"][-1] |= {
                "headers": {"request": edits, "response": edits},
                "access_log": {"format": word + " {target}"},
            }
            outcomes.append(site.play())
    found = list(outcomes[0].differences(outcomes[1]))
    assert [text for text in found if "planted" not in text.lower()] == []
    assert all(place in "".join(found) for place in ("backend, at byte", "client, at byte", "old log", "new log"))
