"""What clients see while backends fail, behind the balancer, nginx and HAProxy.

loadtest/README.md describes the two parts and their gates.
"""

import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from statistics import fmean, median

import click
from rich.console import Console
from rich.table import Table

from loadtest.harness.builds import CHECKOUT, command_words
from loadtest.harness.processes import RunError
from loadtest.harness.statistics import ROUNDS_TO_WIN, verdict
from loadtest.resilience.capacity import side_by_side, verdicts
from loadtest.resilience.capacity.conditions import CONDITIONS, Condition
from loadtest.resilience.capacity.proxies import EARLIER, Proxy
from loadtest.resilience.capacity.table import table as capacity_table
from loadtest.resilience.steady.load import Size
from loadtest.resilience.steady.proxies import OURS, PEERS, MissingProxyError
from loadtest.resilience.steady.run import DEFAULT, ROUND, run_row
from loadtest.resilience.steady.scenarios import SCENARIOS, Scenario
from loadtest.resilience.steady.summaries import Summary, summarise

NAMES = (OURS, *PEERS)
WINS_DUE = 4  # rows better than both peers; and none worse than either
ROWS = (*(one.name for one in SCENARIOS), *(one.name for one in CONDITIONS))
_QUICK_ROUNDS = 1
AT_ONCE = 24  # runs with a limited capacity; together they need less than one core
ALIKE_SECONDS, ALIKE_SHARE = 0.003, 0.05
type Results = dict[str, dict[str, list[Summary]]]
"""scenario -> proxy -> its rounds; none where the fault makes no sense for the proxy."""


@dataclass(frozen=True, slots=True)
class Judgement:
    """How we stand to one peer in one row. `by` names the figure that decided; "" = none did."""

    text: str
    by: str = ""

    def __str__(self) -> str:
        return f"{self.text} ({self.by.replace('_', ' ')})" if self.by else self.text


def judge(scenario: Scenario, ours: Sequence[Summary], theirs: Sequence[Summary]) -> Judgement:
    """Figure by figure; the first that differs beyond chance decides (95 % intervals of at least five rounds)."""
    if not ours or not theirs:
        return Judgement("-")
    if min(len(ours), len(theirs)) < ROUNDS_TO_WIN:
        return Judgement("too few rounds")
    for name in scenario.judged_by:
        mine, other = [getattr(one, name) for one in ours], [getattr(one, name) for one in theirs]
        text = verdict(mine, other)
        if text != "tie" and not (name == "p99" and _is_alike(median(mine), median(other))):
            return Judgement(text, name)
    return Judgement("tie")


def _is_alike(one: float, other: float) -> bool:
    """Seconds that nobody would choose a proxy for: what differs by less comes from the load, not from the fault."""
    return abs(one - other) <= max(ALIKE_SECONDS, ALIKE_SHARE * max(one, other))


def judgements(scenario: Scenario, rows: dict[str, list[Summary]]) -> dict[str, Judgement]:
    """Peer -> how we stand to it."""
    return {peer: judge(scenario, rows.get(OURS, []), rows.get(peer, [])) for peer in PEERS}


def gate(results: Results) -> list[str]:
    """What is unmet: no row may be lost to a peer, enough must be won against both, and ours keep their bounds."""
    unmet, won = [], 0
    for scenario in SCENARIOS:
        rows = results.get(scenario.name, {})
        unmet += [f"{scenario.name}: {problem}" for one in rows.get(OURS, []) for problem in one.problems]
        stands = [one for one in judgements(scenario, rows).values() if one.text != "-"]
        if not stands or any(one.text == "too few rounds" for one in stands):
            unmet.append(f"{scenario.name}: not measured often enough")
        unmet += [f"{scenario.name}: {one}" for one in stands if one.text == "lost"]
        won += bool(stands) and all(one.text == "won" for one in stands)
    if won < WINS_DUE:
        unmet.append(f"{won} rows are better than both peers, {WINS_DUE} are due")
    return unmet


def figures(rounds: Sequence[Summary]) -> dict[str, str]:
    """Return the results of one proxy in one fault, by the names of their columns."""
    failures: Counter[str] = sum((one.failures for one in rounds), Counter())

    def shown(figure: Callable[[Summary], float | None], factor: float, unit: str) -> str:
        values = [value for one in rounds if (value := figure(one)) is not None]
        middle = median(values)
        return "never" if middle == inf else f"{factor * middle:.1f} {unit}"

    found = {
        "failed GET": str(sum(one.failed_gets for one in rounds)),
        "failed POST": str(sum(one.failed_posts for one in rounds)),
        "failures": ", ".join(f"{count} x {kind}" for kind, count in sorted(failures.items())) or "-",
        "repeated POST": str(sum(one.duplicates for one in rounds)),
        "attempts": f"{fmean(one.attempts for one in rounds):.3f}",
        "p50": shown(lambda one: one.p50, 1000, "ms"),
        "p99": shown(lambda one: one.p99, 1000, "ms"),
        "max": shown(lambda one: one.longest, 1000, "ms"),
    }
    if any(one.told is not None for one in rounds):
        found["error after"] = shown(lambda one: one.told, 1000, "ms")
        found["200 after"] = shown(lambda one: one.seen, 1, "s")
    broken = sum(bool(one.problems) for one in rounds)
    return found | {"limit exceeded": f"{broken} of {len(rounds)} rounds" if broken else "no"}


def cell(rounds: Sequence[Summary]) -> list[str]:
    """Return the results of one proxy in one fault as lines."""
    return [f"{name}: {text}" for name, text in figures(rounds).items()] if rounds else ["-"]


def _standing(scenario: Scenario, rows: dict[str, list[Summary]]) -> list[str]:
    return [f"{peer}: {one}" for peer, one in judgements(scenario, rows).items()]


def console_table(scenarios: Sequence[Scenario], proxies: Sequence[str], results: Results) -> Table:
    """For the terminal."""
    table = Table(title="Faults", title_justify="left", show_lines=True)
    for name in ("row", *proxies, "ours against"):
        table.add_column(name, overflow="fold")
    for scenario in scenarios:
        rows = results[scenario.name]
        cells = ["\n".join(cell(rows.get(proxy, []))) for proxy in proxies]
        table.add_row(scenario.name, *cells, "\n".join(_standing(scenario, rows)))
    return table


def run_all(
    scenarios: Sequence[Scenario], proxies: Sequence[str], size: Size, rounds: int, console: Console
) -> Results:
    """Interleaved: every proxy in every round, the order turned round each time."""
    results: Results = {scenario.name: {proxy: [] for proxy in proxies} for scenario in scenarios}
    folder = Path(tempfile.mkdtemp(prefix="faults-"))
    try:
        for number in range(rounds):
            for scenario in scenarios:
                for proxy in proxies if number % 2 == 0 else tuple(reversed(proxies)):
                    row = run_row(scenario, proxy, size, folder / f"{number}-{scenario.name}-{proxy}", seed=number)
                    if row is not None:
                        results[scenario.name][proxy].append(one := summarise(scenario, row))
                        told = "; ".join([*cell([one]), *one.problems])
                        console.print(f"{number + 1}/{rounds} {scenario.name}, {proxy}: {told}", soft_wrap=True)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return results


def _chosen(known: Sequence[str], text: str | None) -> tuple[str, ...]:
    names = {name.strip() for name in text.split(",")} if text else set(known)
    for name in sorted(names - set(known)):
        raise click.BadParameter(f"{name!r} is not one of {', '.join(known)}")
    return tuple(name for name in known if name in names)


def _steady_part(
    scenarios: Sequence[Scenario], proxies: Sequence[str], rounds: int | None, quick: bool, console: Console
) -> list[str]:
    """Measure the rows under a steady load. Return the unmet gates."""
    size, rounds = (DEFAULT if quick else ROUND), rounds or ROUNDS_TO_WIN
    results = run_all(scenarios, proxies, size, rounds, console)
    console.print(console_table(scenarios, proxies, results))
    return gate(results)


def _capacity_part(
    conditions: Sequence[Condition], proxies: Sequence[Proxy], rounds: int | None, at_once: int
) -> list[str]:
    """Measure the rows with a limited capacity. Return the unmet gates."""
    rounds = rounds or verdicts.ROUNDS
    results = side_by_side.run_all(conditions, proxies, rounds, at_once, click.echo)
    click.echo(capacity_table(results, proxies))
    return [text for one in conditions for text in verdicts.unmet(one, results[one.name])]


@click.command(help=__doc__)
@click.option(
    "--part",
    type=click.Choice(["steady", "capacity"]),
    help="Only the faults under a steady load, or only the rows in which backends have a limited capacity.",
)
@click.option("--row", help=f"Only these, comma-separated: {', '.join(ROWS)}.")
@click.option("--proxy", help=f"Only these, comma-separated: {', '.join(NAMES)}, {EARLIER}.")
@click.option(
    "--rounds",
    type=click.IntRange(min=1),
    help=f"Rounds per row and proxy (default: steady {ROUNDS_TO_WIN}, capacity {verdicts.ROUNDS}).",
)
@click.option("--earlier", metavar="COMMAND", help="Capacity: one more column for this build, e.g. VENV/bin/balancer.")
@click.option("--at-once", type=click.IntRange(1, 64), default=AT_ONCE, help=f"Capacity: runs at once ({AT_ONCE}).")
@click.option("--quick", is_flag=True, help="One round, and less steady load: shows that it runs, decides nothing.")
@click.option("--gates", is_flag=True, help="Exit 1 when a bound is broken, a row lost, or too few are won.")
def main(
    *, part: str | None, row: str | None, proxy: str | None, rounds: int | None, earlier: str | None, at_once: int,
    quick: bool, gates: bool,
) -> None:  # fmt: skip
    console = Console(width=None if sys.stdout.isatty() else 200)
    commands = {OURS: CHECKOUT} | ({EARLIER: command_words(earlier)} if earlier else {})
    rows, names = _chosen(ROWS, row), _chosen([*commands, *PEERS], proxy)
    scenarios = [one for one in SCENARIOS if one.name in rows and part != "capacity"]
    conditions = [one for one in CONDITIONS if one.name in rows and part != "steady"]
    if not scenarios and not conditions:
        raise click.BadParameter(f"the part {part} has none of these rows")
    rounds = rounds or (_QUICK_ROUNDS if quick else None)
    unmet: list[str] = []
    try:
        if scenarios:
            unmet += _steady_part(scenarios, [name for name in names if name in NAMES], rounds, quick, console)
        if conditions:
            proxies = [Proxy(name, commands.get(name, ())) for name in names]
            unmet += _capacity_part(conditions, proxies, rounds, at_once)
    except (MissingProxyError, RunError) as why:
        raise click.ClickException(str(why)) from why
    except KeyboardInterrupt:
        raise click.Abort from None
    if gates and unmet:
        console.print("\n".join(["UNMET", *unmet]), soft_wrap=True)
        sys.exit(1)
