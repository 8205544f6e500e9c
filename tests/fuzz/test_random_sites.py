"""Checks that random sites answer as in the baseline, and that this comparison finds a small difference."""

import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from loadtest.harness.source_copies import copy_source
from tests.fuzz.random_sites.comparison import RandomSite
from tests.fuzz.random_sites.corrections import CORRECTIONS, take_steps
from tests.support.daemons.installation import require_commit
from tests.support.daemons.releases import BASELINE


@pytest.fixture(scope="module")
def baseline(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Its command. HTTP/2 needs the C extensions, but not their speed."""
    require_commit(BASELINE)
    source = tmp_path_factory.mktemp("release") / "source"
    compiler = source.with_name("gcc")
    compiler.write_text('#!/bin/sh\nexec gcc "$@" -O0 -g0\n')  # the -O3 of setup.py would override CFLAGS
    compiler.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CC", str(compiler))
        copy_source(BASELINE, source, interpreted=True)
    return ["env", f"--chdir={source}", f"PYTHONPATH={source}", sys.executable, "-m", "balancer"]


@pytest.mark.real_part("openssl", "gcc")
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("seed", "requests"),
    [
        pytest.param(1, 700, marks=pytest.mark.ci),
        *(pytest.param(seed, 3000, marks=pytest.mark.full) for seed in range(2, 5)),
    ],
)
def test_only_listed_corrections_differ_from_the_baseline(
    baseline: list[str], tmp_path: Path, seed: int, requests: int
) -> None:
    with ExitStack() as stack:
        result = RandomSite(seed, requests, tmp_path, stack).compare(baseline, (), CORRECTIONS, take_steps)
    assert not result.differences, "\n".join(result.differences[:10])
    expected = ("forwarded", "401", "403", *CORRECTIONS)
    assert [label for label in expected if not result.counts[label]] == []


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
            outcomes.append(site.play(steps=take_steps))
    found = list(outcomes[0].differences(outcomes[1]))
    assert [text for text in found if "planted" not in text.lower()] == []
    assert all(place in "".join(found) for place in ("backend, at byte", "client, at byte", "old log", "new log"))
