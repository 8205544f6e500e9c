"""The published files: the page from `page.template`, its plots, and the headlines in the README.

Invariant: they depend only on the stored records, so no sentence can disagree with a table.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from statistics import fmean, geometric_mean, median
from string import Template

from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.benchmarks import rows
from loadtest.benchmarks.comparisons import EQUAL, UNDECIDED, Comparison, Measure, number
from loadtest.benchmarks.headlines import VERDICTS, front_rows, tallies, verdict_cell, worst_rows
from loadtest.benchmarks.parts import PARTS
from loadtest.benchmarks.plots import plot
from loadtest.benchmarks.records import Record, read_record
from loadtest.benchmarks.rows import PRODUCTS, compared, product_of
from loadtest.daemon import large_site
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import NAMES, OURS
from loadtest.harness.report import shown
from loadtest.harness.statistics import Estimate, ratio
from loadtest.harness.templates import LOADTEST
from loadtest.proxy.instructions.features import BARE, FEATURES
from loadtest.proxy.workers import APART, TOGETHER
from loadtest.resilience.busy_site import run as busy_site
from loadtest.resilience.busy_site import slow_visitors

PROJECT = LOADTEST.parent
RESULTS = LOADTEST / "results"
PAGE = "docs/benchmarks.md"
OTHER_LOAD_MAX = 0.25  # cores; an idle machine needs a few hundredths
DISTURBED_MAX = 0.1  # of the runs
_MARKS = re.compile(r"(?<=<!-- benchmarks -->\n).*?(?=<!-- /benchmarks -->)", re.DOTALL)
_PLOTTED = ("get64", "tls", "connect", "http2_tls", "get1m", "get1m buffers")
_CPU_PARTS = ("usual", "cpu", "http3", "udp")
_IN_SLICES = (
    "the proxies take turns in [short slices](../loadtest/README.md#slices) within each round, on connections that stay"
    " open. The CPU time that a proxy needs between its slices counts. Handshakes count only in the rows that name new"
    " connections or handshakes. A forwarded body of 1 MiB over TCP has only one slice in a round."
)
_IN_WHOLE_RUNS = (
    "the stored CPU times come from whole runs, one proxy after the other, each with new clients. A drift of the"
    " machine widens their intervals."
)

type Records = Mapping[str, Record]


def read_records(results: Path) -> Records:
    """The page can do without the parts `settings`, `busy` and `slow`. Raises OSError and msgspec.DecodeError."""
    paths = {name: results / f"{name}.json" for name in PARTS}
    optional = ("settings", "busy", "slow")
    return {name: read_record(path) for name, path in paths.items() if name not in optional or path.exists()}


def published_files(results: Path) -> dict[str, str]:
    """Path in the project -> its text. Raises RunError, OSError and msgspec.DecodeError."""
    records = read_records(results)
    cpu = compared(records["cpu"], rows.CPU)
    return {
        PAGE: page(records),
        "docs/images/cpu-time.svg": plot([cpu[key] for key in _PLOTTED if key in cpu]),
        "docs/images/uneven-backends.svg": plot([*rows.compared_workloads(records).values()]),
        "README.md": with_headlines((PROJECT / "README.md").read_text(encoding="utf-8"), records),
    }


def with_headlines(readme: str, records: Records) -> str:
    """The README with new lines between its marks. Raises RunError."""
    if not _MARKS.search(readme):
        raise RunError("README.md needs the lines <!-- benchmarks --> and <!-- /benchmarks -->")
    return _MARKS.sub(lambda _: f"\n{_headlines(records, brief=True)}\n\n", readme)


def _readme_row(title: str, ours: str, best: str, verdict: str) -> tuple[str, str, str]:
    """The README has no column for the verdict, and two close numbers would look like a win or a loss."""
    if verdict in (EQUAL, UNDECIDED):
        return title, ours, f"about equal: {best}"
    return title, ours, best


def _headlines(records: Records, *, brief: bool = False) -> str:
    lines = list(front_rows(_reliable(records)))
    if not lines:
        return "No part of the benchmarks was measured reliably."
    if brief:
        return _markdown(["Figure", "balancer", "Best competitor"], [_readme_row(*line[:4]) for line in lines])
    return _markdown(["Figure", "balancer", "Best competitor", "Result", "Version"], lines)


def page(records: Records) -> str:
    """The text of docs/benchmarks.md."""
    cpu, uneven = records["cpu"], records["uneven"]
    http3, change = compared(records["http3"], rows.HTTP3), records["changes"].samples.rows["change"]
    values = {
        "in_short": _headlines(records) + _warning(records),
        "tallies": _markdown(["Number of rows", *VERDICTS, "no result"], tallies(records)),
        "settings": _settings(records.get("settings")),
        "worst": _markdown(["Row", "balancer", "Best competitor", "Ratio"], worst_rows(_reliable(records))),
        "machines": _machines(records),
        "slices": _slices(records),
        "usual": _usual(records["usual"]),
        "features": _features(records["features"]),
        "cpu": _table("µs per request", compared(cpu, rows.CPU), NAMES, ratios=True),
        "idle": _idle(cpu),
        "burst": _burst(cpu),
        "http3": _table("µs per request", http3, (OURS, "caddy", "nginx"), ratios=True),
        "udp": _table("µs per datagram", compared(records["udp"], rows.UDP), (OURS, "nginx"), ratios=True),
        "latency": _table("µs", compared(records["latency"], rows.LATENCY), NAMES),
        "workers": _workers(records["workers"]),
        "faults": _table("% of requests that fail", compared(records["faults"], rows.FAULTS), NAMES),
        "attempts": _attempts(records["faults"]),
        "capacity": _fault_table("Fault", compared(records["capacity"], rows.CAPACITY), rows.CAPACITY, NAMES),
        "uneven": _fault_table("Workload", rows.compared_workloads(records), rows.UNEVEN, (*NAMES, "envoy")),
        "overload": _overload(records["overload"]),
        "busy": _busy(records.get("busy")),
        "slow": _slow(records.get("slow")),
        "predictions": _predictions(uneven),
        "cluster": _cluster(records["cluster"]),
        "zookeeper": _zookeeper(records["cluster"]),
        "change_few": number(geometric_mean(change["few"])),
        "change_many": number(geometric_mean(change["many"])),
        "change_ratio": shown(ratio(change["many"], change["few"]), 2),
        "large": _large(records["large"]),
    }
    for name, record in records.items():
        values[f"{name}_run"] = _run(name, record)
        values |= {f"{name}_{fact}": number(value) for fact, value in record.samples.facts.items()}
    return Template(Path(__file__).with_name("page.template").read_text(encoding="utf-8")).substitute(values)


def doubts(name: str, record: Record) -> list[str]:
    """Why the figures of a part are unreliable. Empty if they are reliable."""
    facts = record.samples.facts
    reasons = {
        "too few rounds": record.rounds < PARTS[name].rounds,
        "other load on the machine": record.other_load > OTHER_LOAD_MAX and name != "features",  # it has no times
        "many disturbed runs": facts.get("disturbed", 0) > DISTURBED_MAX * facts.get("runs", 0),
    }
    return [reason for reason, applies in reasons.items() if applies]


def _reliable(records: Records) -> Records:
    return {name: record for name, record in records.items() if not doubts(name, record)}


def _warning(records: Records) -> str:
    names = [f"`{name}`" for name, record in records.items() if doubts(name, record)]
    return f"\n\n**The measurement of these parts is unreliable:** {', '.join(names)}." if names else ""


def _run(name: str, record: Record) -> str:
    """The line that ends a section."""
    facts = record.samples.facts
    said = [f"{record.rounds} round{'s' if record.rounds > 1 else ''}"]
    said.append(f"balancer {record.balancer}")
    said += [f"{PRODUCTS[peer]} {version}" for peer, version in record.peers.items()]
    if facts.get("disturbed"):
        said.append(f"{facts['disturbed']:.0f} of {facts['runs']:.0f} runs disturbed")
    reasons = doubts(name, record)
    warning = f" **Unreliable: {', '.join(reasons)}.**" if reasons else ""
    return f"`python -m loadtest benchmarks --part {name}`: {', '.join(said)}.{warning}"


def _machines(records: Records) -> str:
    """Names each machine once, with the versions that were measured on it."""
    machines: dict[str, dict[str, list[str]]] = {}
    for name, one in records.items():
        python = re.sub(r" \(.*?\)", "", one.python)  # the date of its build
        versions = machines.setdefault(f"{one.machine}; {python}", {})
        versions.setdefault(f"{one.time[:10]}, balancer {one.balancer}", []).append(name)
    return "\n\n".join(
        f"Measured on {machine}:\n\n" + _bullets(f"{text}: {', '.join(names)}" for text, names in versions.items())
        for machine, versions in machines.items()
    )


def _slices(records: Records) -> str:
    """Says for each part with CPU times per request how its stored results were measured."""
    said = []
    for in_slices, method in ((True, _IN_SLICES), (False, _IN_WHOLE_RUNS)):
        if names := [f"`{name}`" for name in _CPU_PARTS if records[name].samples.in_slices == in_slices]:
            said.append(f"In the part{'s' if len(names) > 1 else ''} {', '.join(names)}, {method}")
    if not records["cpu"].samples.in_slices:
        said.append("In `cpu`, a run includes the handshakes of its connections.")
    return " ".join(said)


def _bullets(lines: Iterable[str]) -> str:
    return "\n".join(f"- {line}" for line in lines)


def _markdown(heads: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(line)} |" for line in (heads, *lines))
    return "\n".join((head, "|---|" + "--:|" * (len(heads) - 1), *body))


def _averages(one: Comparison, products: Sequence[str]) -> list[str]:
    """A peer that does not count for the ratio is in parentheses."""
    if one.is_noise:
        return ["noise"] * len(products)
    cells = {product_of(name): f"({number(one.average(name))})" for name in one.row}
    cells |= {product_of(name): number(one.average(name)) for name in (*one.peers, one.ours)}
    return [cells.get(product, "-") for product in products]


def _fault_table(
    head: str, found: Mapping[str, Comparison], measures: Mapping[str, Measure], products: Sequence[str]
) -> str:
    """A row that has lost all its rounds to disturbances stays in the table, without values."""
    lines = []
    for key, measure in measures.items():
        title = f"{measure.title} ({measure.unit})"
        if one := found.get(key):
            lines.append([title, *_averages(one, products), verdict_cell(one)])
        else:
            lines.append([title, *["-"] * len(products), "no result"])
    return _markdown([head, *(PRODUCTS[one] for one in products), "Result"], lines)


def _settings(record: Record | None) -> str:
    if record is None:
        return "No results are stored. `python -m loadtest benchmarks --part settings` measures them."
    table = _fault_table("Fault and settings", compared(record, rows.SETTINGS), rows.SETTINGS, NAMES)
    return f"{table}\n\n{_run('settings', record)}"


def _table(head: str, found: Mapping[str, Comparison], products: Sequence[str], *, ratios: bool = False) -> str:
    lines = []
    for one in found.values():
        factor = [shown(one.ratio(), 2)] if ratios else []
        lines.append([one.measure.title, *_averages(one, products), *factor, verdict_cell(one)])
    return _markdown([head, *(PRODUCTS[one] for one in products), *(["Ratio"] if ratios else []), "Result"], lines)


def _usual(record: Record) -> str:
    table = _table("µs per request", compared(record, rows.USUAL), NAMES, ratios=True)
    text = f"{table}\n\nBytes of a page with gzip: {_by_product(record.samples.facts)}."
    text += " A competitor in parentheses does not count, because its page is over a tenth larger than the balancer's."
    other = record.samples.other_python
    return f"{text}\n\nThe other Python is {other}." if other else text


def _features(record: Record) -> str:
    counts = {name: median(row[OURS]) / 1000 for name, row in record.samples.rows.items()}
    lines = [[FEATURES[name].what, number(count), f"{count / counts[BARE]:.2f}"] for name, count in counts.items()]
    return _markdown(["Per request", "1,000 instructions", "÷ bare route"], lines)


def _large(record: Record) -> str:
    lines = []
    for key, one in compared(record, rows.LARGE).items():
        factor = "-" if key in large_site.AS_SHARES else number(one.ratio().value)
        lines.append([one.measure.title, *_averages(one, (OURS, "haproxy")), factor])
    return _markdown([f"{number(record.samples.facts['pools'])} pools", "balancer", "HAProxy", "Ratio"], lines)


def _idle(record: Record) -> str:
    lines = [[one.measure.title, *_averages(one, NAMES)] for one in compared(record, rows.IDLE).values()]
    return _markdown(["Bytes while idle", *(PRODUCTS[name] for name in NAMES)], lines)


def _burst(record: Record) -> str:
    """The table with its explanation, or nothing if the record lacks the row."""
    found = compared(record, rows.BURST)
    method = "The new clients connect at once, and send one request each. A round counts the slowest of four bursts."
    return f"\n\n{_table('ms until the answer', found, NAMES, ratios=True)}\n\n{method}" if found else ""


def _workers(record: Record) -> str:
    said = []
    for strategy, row in record.samples.rows.items():
        share = ratio(row[APART], row[TOGETHER])
        said.append(f"{shown(Estimate(2 * share.value, 2 * share.low, 2 * share.high), 2)} with `{strategy}`")
    return ", and ".join(said)


def _attempts(record: Record) -> str:
    """What the table does not show: the price of retries."""
    found = record.samples.rows
    repeated = {
        name: sum(sum(row.get(name, ())) for key, row in found.items() if key.endswith(" duplicates")) for name in NAMES
    }
    text = f"POST requests that backends processed twice: {_by_product(repeated)}."
    if attempts := found.get("all_half_500 attempts"):
        averages = {name: fmean(attempts[name]) for name in NAMES}
        text += f" Attempts per request while all backends answer 500 half of the time: {_by_product(averages)}."
    return text


def _by_product(values: Mapping[str, float]) -> str:
    return ", ".join(f"{PRODUCTS[name]} {number(value)}" for name, value in values.items())


def _overload(record: Record) -> str:
    found, lines = record.samples.rows, []
    for name in (name for name in CONTESTANTS if name in found["w7 failed"]):
        more = [number(fmean(found[key][name])) if key in found else "-" for key in ("w7 attempts", "w7 busy")]
        lines.append([f"`{name}`", number(100 - fmean(found["w7 failed"][name])), *more])
    return _markdown(["w7", "% in time", "Attempts per request", "% busy"], lines)


def _busy(record: Record | None) -> str:
    if record is None:
        return "No result is stored. `python -m loadtest benchmarks --part busy` measures it."
    found, facts = record.samples.rows, record.samples.facts

    def cell(overload: busy_site.Overload, name: str) -> str:
        pages = fmean(found[f"{overload} pages"][name])
        seconds = fmean(found[f"{overload} median"][name])
        return f"{pages:,.0f} ({100 * pages / facts['possible']:.0f} %), {seconds:.1f} s"

    measured = [overload for overload in busy_site.OVERLOADS if f"{overload} pages" in found]
    lines = [[str(each), *(cell(each, name) for name in busy_site.CONTESTANTS)] for each in measured]
    table = _markdown(["Load", *(PRODUCTS.get(name, name) for name in busy_site.CONTESTANTS)], lines)
    legend = (
        f"The backends can serve {facts['possible']:,.0f} pages in the {facts['seconds']:.0f} s of a round. A cell has"
        " the served pages, their share of this number, and their median response time."
    )
    return f"{table}\n\n{legend}\n\n{_run('busy', record)}"


def _slow(record: Record | None) -> str:
    if record is None:
        return "No result is stored. `python -m loadtest benchmarks --part slow` measures it."
    found = record.samples.rows

    def cell(transfer: str, name: str) -> str:
        complete = min(found[f"{transfer} complete"][name])
        pages = min(found[f"{transfer} pages"][name])
        return f"{complete:.0f} of {slow_visitors.SLOW_VISITORS}; {pages:.0f} of {slow_visitors.PAGES}"

    names = slow_visitors.CONTESTANTS
    lines = [[transfer, *(cell(transfer, name) for name in names)] for transfer in slow_visitors.TRANSFERS]
    table = _markdown(["Two slow visitors", *(PRODUCTS[name] for name in names)], lines)
    legend = (
        f"A transfer takes {record.samples.facts['seconds']:.0f} s. A cell has the complete transfers, and the other"
        f" pages that were served within {slow_visitors.PATIENCE:.0f} s. The worst round counts."
    )
    return f"{table}\n\n{legend}\n\n{_run('slow', record)}"


def _predictions(record: Record) -> str:
    found, lines = record.samples.rows, []
    for name in sorted(key.split()[0] for key in found if key.endswith(" p50 simulated")):
        for strategy in found[f"{name} p50 simulated"]:
            keys = [f"{name} {figure}{kind}" for figure in ("p50", "p99") for kind in ("", " simulated")]
            lines.append([f"{name}, `{strategy}`", *(number(median(found[key][strategy])) for key in keys)])
    return _markdown(["ms", "p50 measured", "predicted", "p99 measured", "predicted"], lines)


def _cluster(record: Record) -> str:
    lines = []
    for one in compared(record, rows.CLUSTER).values():
        averages = [number(one.average(name)) for name in ("raft", "paxos", "etcd")]
        paxos = Comparison(one.measure, one.row, "paxos", ["raft"])
        lines.append([f"{one.measure.title} ({one.measure.unit})", *averages, verdict_cell(one), verdict_cell(paxos)])
    return _markdown(["Figure", "Raft", "Paxos", "etcd", "Raft to etcd", "Paxos to Raft"], lines)


def _zookeeper(record: Record) -> str:
    """The table with its explanation, or nothing if the record lacks the row."""
    found = compared(record, rows.ZOOKEEPER)
    method = "ZooKeeper also has three servers that sync every write. Both get a warm-up, and twice as many rounds."
    return f"\n\n{_table('Per second', found, (OURS, 'zookeeper'), ratios=True)}\n\n{method}" if found else ""
