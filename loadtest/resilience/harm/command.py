"""Searches for scenarios in which the default protections do harm.

The exit status is 1 if more than 1 % of the scenarios show harm. The default seeds are not for tuning: use others while
you change a rule. `--rules` switches each rule off in turn, and prints what it wins. That takes ten times as long.
"""

import sys
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from statistics import fmean

import click

from loadtest.resilience.harm.campaign import HARM, Comparison, Gain, compare, gains
from loadtest.resilience.harm.draws import described, draw

HARMED_MAX = 0.01


def report(results: Sequence[Comparison]) -> None:
    by_trouble = defaultdict(list)
    for each in results:
        by_trouble[each.trouble].append(each)
    print("| trouble | scenarios | harmed | helped | mean gain in points |\n|---|---|---|---|---|")
    for trouble, group in [*sorted(by_trouble.items()), ("all", results)]:
        harmed, helped = sum(each.is_harm for each in group), sum(each.gain > HARM for each in group)
        print(f"| {trouble} | {len(group)} | {harmed} | {helped} | {fmean(each.gain for each in group):+.2f} |")
    print()
    for each in sorted((each for each in results if each.is_harm), key=lambda each: (each.trouble, each.gain)):
        figures = f"{each.defaults:.1f} % in time, plain {each.plain:.1f} %"
        print(f"seed {each.seed}: {each.trouble}: {figures}; {described(draw(each.seed))}")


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
    default=(100_000, 102_000),
    show_default=True,
    metavar="FIRST END",
    help="The range of seeds. Each seed gives one site.",
)
@click.option("--processes", type=click.IntRange(1), help="Simulations at once (default: one for each core).")
@click.option("--rules", is_flag=True, help="Switch each rule off in turn.")
def main(seeds: tuple[int, int], processes: int | None, rules: bool) -> None:
    with ProcessPoolExecutor(processes) as pool:
        if rules:
            report_rules(list(pool.map(gains, range(*seeds))))
            return
        results = list(pool.map(compare, range(*seeds), chunksize=4))
    report(results)
    sys.exit(int(sum(each.is_harm for each in results) > HARMED_MAX * len(results)))
