"""What a trivial Python function costs: CPU time of all processes, beside a route without a function.

The balancer and its functions run on one core, and wrk and the origin on the other. A round measures each case once, in
a changing order. The response has 64 bytes, and the access log is off. With --gate, the exit status is 1 if a function
adds more than three bare requests.
"""

import sys
import tempfile
from pathlib import Path

import click

from loadtest.harness.builds import balancer_option
from loadtest.harness.statistics import in_turn, mean, ratio
from loadtest.proxy.files import shown
from loadtest.proxy.logins import measure, running_cases

LIMIT = 4.0  # the request itself, and three more
_RULES = "def plain(request): pass\nasync def awaited(request): pass\n"


@click.command(help=__doc__)
@click.option("--rounds", default=5, type=click.IntRange(1), show_default=True, help="Runs of each case.")
@click.option("--seconds", default=2, type=click.IntRange(1), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if the limit is exceeded.")
@balancer_option
def main(rounds: int, seconds: int, gate: bool, balancer: tuple[str, ...]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        rules = Path(folder, "rules.py")
        rules.write_text(_RULES)
        cases = {"bare": {}, "plain": {"python": f"{rules}:plain"}, "async": {"python": f"{rules}:awaited"}}
        costs: dict[str, list[float]] = {case: [] for case in cases}
        with running_cases(cases, balancer) as daemon:
            for number in range(rounds):
                for case in in_turn(list(cases), number):
                    costs[case].append(measure(daemon, case, seconds))
    bare = costs.pop("bare")
    ratios = {case: ratio(times, bare) for case, times in costs.items()}
    print(f"CPU time per request in microseconds, {rounds} rounds of {seconds} s")
    print(f"{'case':8}{'function':>10}{'bare':>8}   function / bare [95 % interval], at most {LIMIT}")
    for case, found in ratios.items():
        print(f"{case:8}{mean(costs[case]).value:10.1f}{mean(bare).value:8.1f}   {shown(found)}")
    sys.exit(1 if gate and any(found.value > LIMIT for found in ratios.values()) else 0)
