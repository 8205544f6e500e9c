"""The release gate: today's defaults against those of the baseline, at the same sites with the same requests.

A commit runs today's sites in its own simulator. That process calls `print_scores`.

Invariant: the modules that draw and run sites import only names that the baseline has too.
"""

import json
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import NamedTuple

import balancer
from loadtest.harness.processes import RunError, environment
from loadtest.harness.source_copies import CHECKOUT, unpack_commit
from loadtest.resilience.harm.campaign import HARM, score
from loadtest.resilience.harm.draws import draw


class Regression(NamedTuple):
    """`points` is the `score` of the judged code, and `baseline` that of the baseline."""

    seed: int
    points: float
    baseline: float

    @property
    def name(self) -> str:
        return site_name(self.seed)


def site_name(seed: int) -> str:
    """Return the name of a site in the list of intended differences."""
    return f"site {seed}"


def score_of(seed: int, repeats: int = 0) -> float:
    """With `repeats`, return the mean over so many other draws of the site's requests."""
    site = draw(seed)
    return fmean(score(site.run(site.pool, site.visits(each))) for each in range(repeats) or [seed])


def scores_at(commit: str, seeds: Sequence[int], processes: int = 1, repeats: int = 0) -> dict[int, float]:
    """Return the `score_of` each seed with a commit's code. Raises RunError."""
    parts = [seeds[first::processes] for first in range(processes)]
    with TemporaryDirectory() as name, ThreadPoolExecutor(processes) as threads:
        unpack_commit(commit, Path(name), "balancer")
        results = list(threads.map(partial(_scores_in, Path(name), repeats), parts))
    return {seed: points for result in results for seed, points in result.items()}


def _scores_in(directory: Path, repeats: int, seeds: Sequence[int]) -> dict[int, float]:
    command = [sys.executable, "-c", f"from {__name__} import print_scores; print_scores({repeats})", *map(str, seeds)]
    variables = {**environment(), "PYTHONPATH": f"{directory}:{CHECKOUT}"}
    done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True)
    if done.returncode:
        raise RunError(f"an earlier commit cannot run today's sites:\n{done.stderr}")
    result = json.loads(done.stdout)
    if not Path(result["package"]).is_relative_to(directory.resolve()):
        raise RunError(f"{result['package']} has run in place of an earlier commit")
    return dict(zip(seeds, result["scores"], strict=True))


def regressions(scores: Mapping[int, float], baseline: Mapping[int, float]) -> list[Regression]:
    """Return the sites that are over HARM points worse than in the baseline."""
    return [
        Regression(seed, points, baseline[seed]) for seed, points in scores.items() if points < baseline[seed] - HARM
    ]


def objections(found: Sequence[Regression], seeds: Collection[int], intended: Collection[str]) -> list[str]:
    """Return why the gate fails. `seeds` are those of all sites that have run."""
    worse = {each.name for each in found}
    listed = {site_name(seed) for seed in seeds}.intersection(intended)
    unlisted = [f"{name} is worse than in the baseline" for name in sorted(worse - listed)]
    outdated = [f"{name} is listed as an intended difference, but is not worse" for name in sorted(listed - worse)]
    return unlisted + outdated


def print_scores(repeats: int) -> None:
    """Print the scores of the seeds on the command line, and which package has run."""
    package = Path(balancer.__file__).resolve()
    scores = [score_of(int(seed), repeats) for seed in sys.argv[1:]]
    print(json.dumps({"package": str(package), "scores": scores}))
