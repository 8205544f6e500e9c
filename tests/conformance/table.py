"""Writes the results of the conformance suite as Markdown: a summary for docs/, and the details of rules and cases."""

from dataclasses import dataclass, field

from tests.conformance.rows import GROUPS, ROWS, Row
from tests.conformance.session import AnyCase, Judged

HEADER = """\
# Conformance

<!-- Written by `python -m tests.conformance`. Change the code, not this page. -->

The conformance suite compares how strictly the balancer, nginx and HAProxy read HTTP. Its rules for
[HTTP/1.1](../../tests/conformance/rows.py) and [HTTP/2](../../tests/conformance/http2/rows.py) say what the balancer
does, and each has one or more test cases. [Sloppy messages](sloppy-messages.md) has the usual cases.

The table counts the rules in which a proxy differs from the expected result in at least one case. A difference is not
always a bug, because the balancer is often stricter than the RFCs require.

The balancer must send and forward exactly the expected bytes. nginx and HAProxy must only forward the same requests,
with the same status, body and end of the connection; a refusal may have another status. They run once, over TCP, with
`loadtest/peers/nginx.conf` and `loadtest/peers/haproxy.conf`. HAProxy's results after broken connections vary.

`python -m tests.conformance` writes this page. It also writes `build/conformance-cases.md`, with the results of each
rule, and with what each proxy did in the cases that differ.
"""

_LEGEND = """\
# Conformance, rule by rule

"ok 5" means that all five cases behave as expected. With "ok* 5", the proxy refuses them with another status or code.
"""


@dataclass
class TargetResult:
    """The results of all cases with one target."""

    name: str
    version: str
    outcomes: dict[str, Judged] = field(default_factory=dict)

    def cell(self, row: Row, cases: list[AnyCase]) -> str:
        """Return the text of a cell: `ok 5`, `ok* 5` or `differs 2 of 5`."""
        mine = [self.outcomes[case.name] for case in cases if row.id in case.rows]
        differing = sum(1 for outcome in mine if outcome.problems)
        if differing:
            return f"differs {differing} of {len(mine)}"
        return f"ok* {len(mine)}" if any(outcome.otherwise for outcome in mine) else f"ok {len(mine)}"

    def differs(self, row: Row, cases: list[AnyCase]) -> bool:
        return any(self.outcomes[case.name].problems for case in cases if row.id in case.rows)


def render(results: list[TargetResult], cases: list[AnyCase]) -> str:
    """Return the page, with one line for each group of rules."""
    parts = [HEADER, "Versions: " + ", ".join(result.version for result in results) + f". Cases: {len(cases)}.\n"]
    names = " | ".join(f"{result.name} differs" for result in results)
    parts.append(f"| Group | Rules | {names} |\n|---|--:|{'--:|' * len(results)}")
    for group, title in GROUPS.items():
        rows = [row for row in ROWS.values() if row.group == group]
        counts = [sum(result.differs(row, cases) for row in rows) for result in results]
        parts.append(f"| {title} | {len(rows)} | {' | '.join(map(str, counts))} |")
    return "\n".join([*parts, ""])


def render_rules(results: list[TargetResult], cases: list[AnyCase]) -> str:
    """Return one table for each group of rules."""
    parts = [_LEGEND]
    names = " | ".join(result.name for result in results)
    for group, title in GROUPS.items():
        parts.append(f"## {group} {title}\n")
        parts.append(f"| row | rule | expected | {names} |\n|---|---|---|{'---|' * len(results)}")
        for row in ROWS.values():
            if row.group != group:
                continue
            if row.not_applicable:
                cells = " | ".join("n/a" for _ in results)
                parts.append(f"| {row.id} | {row.rule} | {row.not_applicable} | {cells} |")
                continue
            cells = " | ".join(result.cell(row, cases) for result in results)
            parts.append(f"| {row.id} | {row.rule} | {row.ours} | {cells} |")
        parts.append("")
    return "\n".join(parts)


def render_cases(results: list[TargetResult], cases: list[AnyCase]) -> str:
    """Return the list of the cases in which a target differs, with what each target did."""
    names = " | ".join(result.name for result in results)
    parts = [
        "# Conformance, case by case\n",
        "For each target: the answers, the end of the client's connection, and what was forwarded.\n",
        f"| case | {names} |\n|---|{'---|' * len(results)}",
    ]
    for case in cases:
        outcomes = [result.outcomes[case.name] for result in results]
        if any(outcome.problems for outcome in outcomes):
            cells = " | ".join(_cell(outcome) for outcome in outcomes)
            parts.append(f"| {case.name} | {cells} |")
    return "\n".join([*parts, ""])


def _cell(outcome: Judged) -> str:
    if not outcome.problems:
        return f"ok* ({outcome.otherwise})" if outcome.otherwise else "ok"
    text = outcome.did
    first = outcome.problems[0]
    if "\n" not in first and ("with" in first or "trailers" in first or "upstream" in first or "Connection" in first):
        text += f": {first}"
    return _printable(text)


def _printable(text: str) -> str:
    """Return the text without control characters, non-ASCII bytes and column separators, for a cell of a table."""
    return "".join(c if " " <= c <= "~" else f"\\x{ord(c):02x}" for c in text).replace("|", "\\|").replace("<", "&lt;")
