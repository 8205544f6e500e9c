"""Searches for simulated sites at which the defaults serve fewer requests in time than those of the baseline,
or than models of nginx and HAProxy. A lost login counts as three failed requests.

The exit status is 1 if a site is over 2 points worse than in the baseline, unless it is listed as an intended
difference. It is also 1 if more than 1 % of the sites are over 2 points worse than with both models.

The default seeds are not for tuning: use others while you change a rule. `--rules` switches each rule off in turn, and
prints what it wins. That takes ten times as long.
"""

import math
import sys
from collections import Counter, defaultdict
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from statistics import fmean

import click

from loadtest.harness.processes import RunError
from loadtest.resilience.harm.campaign import HARM, Comparison, compare, run_all
from loadtest.resilience.harm.draws import described, draw
from loadtest.resilience.harm.releases import objections, regressions, score_of, scores_at
from loadtest.resilience.harm.rules import Gain, gains
from loadtest.resilience.harm.site import START
from tests.support.daemons.intended_differences import INTENDED
from tests.support.daemons.releases import BASELINE

HARMED_MAX = 0.01
_COLUMNS = 11  # of `--seed`


def report(results: Sequence[Comparison]) -> None:
    by_trouble = defaultdict(list)
    for each in results:
        by_trouble[each.trouble].append(each)
    print("| trouble | sites | worse than both | than the better | better than both | mean gain on the better |")
    print("|---|---|---|---|---|---|")
    for trouble, group in [*sorted(by_trouble.items()), ("all", results)]:
        both = sum(each.is_behind_both for each in group)
        better = sum(each.is_behind_better for each in group)
        ahead = sum(each.gain > HARM for each in group)
        print(f"| {trouble} | {len(group)} | {both} | {better} | {ahead} | {fmean(each.gain for each in group):+.2f} |")
    behind = sorted((each for each in results if each.is_behind_better), key=lambda each: (each.trouble, each.gain))
    _list_sites("Worse than one model", [each for each in behind if not each.is_behind_both])
    _list_sites("Worse than both models", [each for each in behind if each.is_behind_both])
    print(f"\nOver {HARM:g} points worse than both models: {fmean(each.is_behind_both for each in results):.1%}")
    print(f"Over {HARM:g} points worse than the better one: {len(behind) / len(results):.1%}")


def _list_sites(heading: str, results: Sequence[Comparison]) -> None:
    if results:
        print(f"\n{heading}:")
    for each in results:
        figures = f"{each.defaults:.1f} points, nginx {each.nginx:.1f}, HAProxy {each.haproxy:.1f}"
        print(f"seed {each.seed}: {each.trouble}: {figures}; {described(draw(each.seed))}")


def passes_gate(scores: dict[int, float], processes: int) -> bool:
    """Compare `scores` with those of the baseline, and print the result."""
    seeds = list(scores)
    found = regressions(scores, scores_at(BASELINE, seeds, processes))
    print(f"\nOver {HARM:g} points worse than the baseline {BASELINE}: {len(found)} of {len(seeds)} sites")
    for each in found:
        site = draw(each.seed)
        figures = f"{each.points:.1f} points, baseline {each.baseline:.1f}"
        print(f"seed {each.seed}: {site.trouble}: {figures}; {described(site)}")
        if each.name in INTENDED:
            print(f"  intended: {INTENDED[each.name]}")
    reasons = objections(found, seeds, INTENDED)
    print(*reasons, f"The release gate {'fails' if reasons else 'passes'}.", sep="\n")
    return not reasons


def report_site(seed: int) -> None:
    """Show when each proxy loses requests, and where it sends them."""
    site = draw(seed)
    print(f"{site.trouble}: {described(site)}")
    for name, faults in list(site.faults.items())[:8]:
        print(f"  {name}: {', '.join(f'{each.does} from {each.start:.1f} to {each.end:.1f} s' for each in faults)}")
    step = math.ceil((site.end - START) / _COLUMNS)
    columns = range(int(START), math.ceil(site.end), step)
    for name, result in run_all(seed, site).items():
        print(f"{name}: {result.in_time:.1%} of {result.requests} in time, {result.attempts} attempts")
        print(f"  lost logins: {result.logouts}")
        print(f"  last attempts: {dict(result.served.most_common(8))}")
        print(f"  {'from second':12}{''.join(f'{second:6}' for second in columns)}")
        late = [at for at, seconds in zip(result.arrived, result.seconds, strict=True) if seconds == math.inf]
        for kind, times in (("failed", result.failed_at), ("late or 404", late)):
            counts = Counter(columns[int(at / step)] for at in times)
            print(f"  {kind:12}{''.join(f'{counts[second]:6}' for second in columns)}")


def report_means(seed: int, repeats: int) -> None:
    """One draw of requests can miss the gate by chance. The means show whether the site is really worse."""
    try:
        baseline = scores_at(BASELINE, [seed], repeats=repeats)[seed]
    except RunError as error:
        raise click.ClickException(str(error)) from error
    print(f"mean of {repeats} other draws of requests: {score_of(seed, repeats):.1f} points, baseline {baseline:.1f}")


def report_rules(results: Sequence[dict[str, Gain]]) -> None:
    """A rule wins or loses a scenario by more than one point."""
    print("| rule | in time: wins | losses | mean | fast: wins | losses | mean |\n|---|---|---|---|---|---|---|")
    for rule in results[0]:
        columns = zip(*(each[rule] for each in results), strict=True)
        cells = [f"{sum(x > 1 for x in one)} | {sum(x < -1 for x in one)} | {fmean(one):+.2f}" for one in columns]
        print(f"| {rule} | {' | '.join(cells)} |")


@click.command(help=__doc__)
@click.option(
    "--seeds",
    nargs=2,
    default=(500_000, 500_400),
    show_default=True,
    metavar="FIRST END",
    help="The range of seeds. Each seed gives one site.",
)
@click.option("--seed", type=int, help="Show the site of this seed in detail.")
@click.option("--repeats", type=click.IntRange(1), help="With --seed: compare with the baseline over so many draws.")
@click.option("--trouble", default="", metavar="TEXT", help="Only the sites whose trouble has this text in its name.")
@click.option("--backends", type=int, default=sys.maxsize, help="Only sites with at most so many, which are quicker.")
@click.option("--processes", type=click.IntRange(1), default=1, show_default=True, help="Simulations at once.")
@click.option("--rules", is_flag=True, help="Switch each rule off in turn.")
@click.option("--commit", help="Judge the code of this commit, and only by the baseline.")
def main(
    *,
    seeds: tuple[int, int],
    seed: int | None,
    repeats: int | None,
    trouble: str,
    backends: int,
    processes: int,
    rules: bool,
    commit: str,
) -> None:
    if seed is not None:
        report_site(seed)
        if repeats:
            report_means(seed, repeats)
        return
    if repeats:
        raise click.UsageError("--repeats needs --seed")
    sites = {each: draw(each) for each in range(*seeds)}
    chosen = [each for each, site in sites.items() if trouble in site.trouble and len(site.pool.backends) <= backends]
    if not chosen:
        raise click.UsageError("no site is left; use more --seeds, or another --trouble")
    if rules:
        with ProcessPoolExecutor(processes) as pool:
            report_rules(list(pool.map(gains, chosen)))
        return
    try:
        if commit:
            passes = passes_gate(scores_at(commit, chosen, processes), processes)
        else:
            passes = _checkout_passes(chosen, processes)
    except RunError as error:
        raise click.ClickException(str(error)) from error
    sys.exit(0 if passes else 1)


def _checkout_passes(seeds: Sequence[int], processes: int) -> bool:
    with ProcessPoolExecutor(processes) as pool:
        results = list(pool.map(compare, seeds, chunksize=4))
    report(results)
    matches_peers = sum(each.is_behind_both for each in results) <= HARMED_MAX * len(results)
    return passes_gate({each.seed: each.defaults for each in results}, processes) and matches_peers
