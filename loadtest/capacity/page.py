"""The part of docs/benchmarks.md about backends with a limited capacity. It is the last part of the page."""

from collections.abc import Sequence
from statistics import median

from loadtest import report
from loadtest.capacity.conditions import CALM_SECONDS, CONDITIONS, PATIENCE_SECONDS, Condition, Figure
from loadtest.capacity.proxies import Proxy
from loadtest.capacity.run import MOST_LAG_SECONDS, Run
from loadtest.capacity.side_by_side import REPEATS, Results
from loadtest.capacity.verdicts import MOST_ENDED, TOLERANCE, standing
from loadtest.proxies import OURS

HEADING = "## Backends with a limited capacity\n"
_TEXT = """\
{heading}
If backends have a limited capacity, a proxy can cause failures itself: it avoids some backends and overloads the \
others. Each figure is the median of the rounds, with the lowest and the highest in parentheses. Number of rounds: \
{rounds}.

{table}

A request has failed if the client does not get the correct response within {patience:g} s. "Capacity used" is the \
number of correct responses, as a share of what the backends can serve during the load.

A result is a tie if the medians differ by at most {failed:g} percentage points of failed requests, {delayed:g} points \
of delayed requests, or {capacity:g} points of the capacity.

### The rows

A backend works on one request in each of its slots. Further requests wait in the backend, even if their client has \
gone. A fault begins {calm:g} s after the start of the load, and an overload begins at once.

| Row | Backends | Load | What happens |
|---|---|---|---|
{rows}

### Method

Clients send GET requests at random times, do not wait for each other, and never repeat a request. In a round, all \
proxies get the same requests at the same times.

Each proxy has one worker or thread, and its default settings unless the row names others. So the balancer has no \
health checks. HAProxy has TCP checks and `option redispatch`. "More retries" are three attempts, also after 502, 503 \
and 504, and `max_fails=5` in nginx. The configurations are `capacity_*` in `loadtest/peers/`.

Many runs share the machine, each with its own proxy and mock backends. A run is disturbed if its client sends a \
request more than {most_lag:g} ms late. Such a run is repeated up to {repeats} times, and then its figure is marked as \
"disturbed". The longest lag in the runs above was {lag:.0f} ms.

`python -m loadtest.faults --gates` requires:
- In the rows that count failed requests, the balancer loses against neither nginx nor HAProxy.
- The poison GET ends at most {most_ended} backends in every round.
- With `--earlier`, the balancer does not lose against that build in the other rows. If that build wins against nginx \
or HAProxy in any row, the balancer wins there, too.
- No figure is disturbed.

The machine and the versions:
- {time}, {cpu}, {cores} cores, Linux {kernel}
{builds}- {nginx}
- {haproxy}
"""


def _cell(condition: Condition, runs: Sequence[Run]) -> str:
    if not runs:
        return "-"
    in_percent = condition.figure is Figure.CAPACITY
    values = [run.percent if in_percent else run.count for run in runs]
    text = f"{median(values):.0f}{' %' if in_percent else ''}"
    if round(min(values)) != round(max(values)):
        text += f" ({min(values):.0f} to {max(values):.0f})"
    return f"{text}, disturbed" if any(run.disturbed for run in runs) else text


def table(results: Results, proxies: Sequence[Proxy]) -> str:
    """The figures and the verdicts, as Markdown."""
    names = [proxy.name for proxy in proxies]
    others = [name for name in names if name != OURS] if OURS in names else []
    lines = [["Row", "Figure", *names, *(f"compared with {name}" for name in others)]]
    for condition in CONDITIONS:
        if row := results.get(condition.name):
            total = median(run.total for runs in row.values() for run in runs)
            figure = condition.figure.value + ("" if condition.figure is Figure.CAPACITY else f" of {total:,.0f}")
            cells = [_cell(condition, row.get(name, [])) for name in names]
            lines.append([condition.name, figure, *cells, *(standing(condition, row, OURS, name) for name in others)])
    head, *body = (f"| {' | '.join(line)} |" for line in lines)
    return "\n".join([head, "|" + "---|" * len(lines[0]), *body])


def part(results: Results, proxies: Sequence[Proxy], rounds: int) -> str:
    """The text from HEADING to the end of the page."""
    rows = [
        f"| {one.name} | {one.backends}, each with {one.slots} slots, {one.work_seconds * 1000:g} ms per request | "
        f"{one.rate} per second for {one.seconds:g} s | {one.what} |"
        for one in CONDITIONS
        if one.name in results
    ]
    builds = [
        f"- the column `{proxy.name}`: {report.first_line(*proxy.command, '--version')}\n"
        for proxy in proxies
        if proxy.command
    ]
    lags = [run.lag for row in results.values() for runs in row.values() for run in runs]
    return _TEXT.format(
        heading=HEADING,
        rounds=rounds,
        table=table(results, proxies),
        rows="\n".join(rows),
        builds="".join(builds),
        patience=PATIENCE_SECONDS,
        calm=CALM_SECONDS,
        most_lag=MOST_LAG_SECONDS * 1000,
        lag=max(lags, default=0) * 1000,
        repeats=REPEATS,
        most_ended=MOST_ENDED,
        **{figure.name.lower(): points for figure, points in TOLERANCE.items()},
        **report.machine(),
    )


def merged(page: str, *, first: str | None = None, last: str | None = None) -> str:
    """The page with a new text before HEADING, or from HEADING on, or both. The other part stays."""
    before, heading, after = page.partition(HEADING)
    parts = [before if first is None else first, heading + after if last is None else last]
    return "\n".join(text.rstrip("\n") + "\n" for text in parts if text)
