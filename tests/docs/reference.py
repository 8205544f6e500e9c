"""Writes the reference pages of the manual from the tables in the code: `python -m tests.docs.reference`.

A test fails if a page in docs/reference/ differs from what this module writes.
"""

import inspect
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import click

from balancer.admin.problems.causes import CAUSES
from balancer.admin.problems.kinds import KINDS
from balancer.admin.udp_listeners import DROPS
from balancer.cli.main import main
from balancer.errors import BACKEND_UNHEALTHY, OUTCOMES, Outcome, Retryable, Source
from balancer.telemetry.events import EVENTS
from balancer.telemetry.metrics import ERROR_RESPONSE, FAMILIES, SHOWN_BOUNDS, Kind
from tests.docs.code_links import repair_pages
from tests.docs.config_reference import reference as configuration

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"
MARK = "<!-- Written by `python -m tests.docs.reference`. Change the code, not this page. -->\n"

_SHARED_BY = 4  # an option that so many commands have is described once
_SHORT_REMEDY = 50  # a remedy with fewer characters is repeated in each row

_METRICS = """# Metrics

`GET /metrics` at the metrics port or the admin address returns these metrics. \
[Monitoring](../how-to/monitoring.md) shows how to use them.

- The values are sums over all workers. When a worker ends, the supervisor keeps its counts, so counters never decrease.
  A worker that crashes or is killed loses what it has counted since its last report, which it sends every second.
- The values of labels are names from the configuration or words from a fixed list, never text from traffic. So the
  number of series depends only on the configuration. The value `-` means "none".
- The label `code` is the class of a status (`1xx` to `5xx`), or `none` if there was no status.
- The request counters of routes and backends begin at 0, so `rate` does not miss the first increase. Histograms and
  other series can appear with their first event, which keeps the text short if there are many routes.
- The buckets of histograms end at {bounds} seconds.
"""

_EVENTS = """# Events

The balancer writes these events to standard error ([logs](../how-to/logs.md)). Each has the fields `time`, `level`,
`event` and `process`. Events of workers also have `worker`, and internal errors have `exception`. The table shows the
other fields. A field whose value is not known is left out.
"""

_REASONS = """# Reasons

Each request, attempt and connection ends with one of these reasons. You find it in the field `reason` of the
[access log](../how-to/logs.md), in `balancer why`, and in the labels of [metrics](metrics.md).

- **Status** is what the client gets if its response has not begun. Otherwise, and with `-`, the connection or stream
  is closed. The status 499 is only logged.
- **Retry**, in brackets, says whether another backend can get the request: always, only if its method is idempotent,
  or only if it is safe (GET, HEAD, OPTIONS). Without brackets, it cannot.

The metric `balancer_request_errors_total` has one more reason, `{error_response}`: {words}.

Connections that end before their first request have no line in the access log. The events `listener.handshake_failed`
and `listener.proxy_header_refused` and the metric `balancer_terminations_total` have their reasons.
"""

_ENDED_BY = {
    Source.UPSTREAM: "Ended by the backend",
    Source.INTERNAL: "Ended by the balancer",
    Source.DOWNSTREAM: "Ended by the client",
    Source.NONE: "Normal ends",
}

_DROPS = "## Dropped datagrams\n\nThese are the values of `reason` in `balancer_udp_dropped_total`.\n"
_PROBLEMS = """# Problems

`balancer status`, `balancer top` and the dashboard list problems in the order of this table: those that make most
requests fail come first. Numbers of requests and clients refer to the last minute. A drained backend has no problems.
A problem names a more exact remedy if its cause is known. [Troubleshooting](../how-to/troubleshooting.md) shows how to
go on.
"""


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    cells = ([" ".join(cell.split()).replace("|", "\\|") for cell in row] for row in rows)
    return "".join(f"| {' | '.join(row)} |\n" for row in (headings, ["---"] * len(headings), *cells))


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names) or "-"


def metrics() -> str:
    rows = (
        (f"`{each.name}`", "counter", _names((*each.labels, "code")), each.help)
        if each.kind is Kind.CODES
        else (f"`{each.name}`", each.kind.value, _names(each.labels), each.help)
        for each in FAMILIES.values()
    )
    head = _METRICS.format(bounds=", ".join(f"{bound:g}" for bound in SHOWN_BOUNDS))
    return f"{head}\n{_table(('Metric', 'Type', 'Labels', 'Meaning'), rows)}"


def events() -> str:
    rows = ((f"`{name}`", _names(each.fields), each.help) for name, each in sorted(EVENTS.items()))
    return f"{_EVENTS}\n{_table(('Event', 'Fields', 'Meaning'), rows)}"


def _remedy(outcome: Outcome, table: Sequence[Outcome]) -> str:
    """Return the remedy, or name the first reason of the table that has the same."""
    first = next(each for each in table if each.remedy == outcome.remedy)
    if first is outcome or len(outcome.remedy) < _SHORT_REMEDY:
        return outcome.remedy
    return f"See `{first.reason}`."


def _reason_row(outcome: Outcome, table: Sequence[Outcome]) -> tuple[str, str, str]:
    status = str(outcome.status or "-")
    meaning = outcome.meaning
    if outcome is BACKEND_UNHEALTHY:  # it ends attempts, but no request
        status = "that of the retry"
        meaning += " This ends a UDP session, or an attempt whose copy another backend has answered."
        meaning += " A request without any answer ends with its timeout, such as `first_byte_timeout`."
    if outcome.retryable is not Retryable.NEVER:
        status += f" ({outcome.retryable.value})"
    return f"`{outcome.reason}`", status, f"{meaning} {_remedy(outcome, table)}"


def reasons() -> str:
    parts = [_REASONS.format(error_response=ERROR_RESPONSE, words=CAUSES[ERROR_RESPONSE].words)]
    for source, heading in _ENDED_BY.items():
        outcomes = [each for each in OUTCOMES.values() if each.source is source]
        rows = (_reason_row(each, outcomes) for each in outcomes)
        parts += [f"## {heading}\n", _table(("Reason", "Status (retry)", "Cause and remedy"), rows)]
    drops = ((f"`{drop}`", cause.words, cause.remedy) for drop, cause in DROPS.items())
    parts += [_DROPS, _table(("Reason", "Datagrams are dropped because", "Remedy"), drops)]
    return "\n".join(parts)


def problems() -> str:
    rows = ((f"`{each.name}`", each.meaning, each.remedy) for each in KINDS.values())
    return f"{_PROBLEMS}\n{_table(('Kind', 'Problem', 'Remedy'), rows)}"


def _contexts(group: click.Context) -> Iterator[click.Context]:
    """Yield the commands below `group`, each before its own subcommands."""
    if isinstance(group.command, click.Group):
        for name in group.command.list_commands(group):
            command = group.command.get_command(group, name)
            if command is not None and not command.hidden:
                context = click.Context(command, parent=group, info_name=name)
                yield context
                yield from _contexts(context)


def _options(context: click.Context) -> list[tuple[str, str]]:
    records = (each.get_help_record(context) for each in context.command.params if isinstance(each, click.Option))
    return [(f"`{record[0]}`", record[1]) for record in records if record is not None]


def _description(command: click.Command) -> Iterator[str]:
    """Yield the paragraphs of a command's help. In click, a paragraph that begins with \\b keeps its lines."""
    text = "\n\n".join(inspect.cleandoc(part) for part in (command.help, command.epilog) if part)
    for paragraph in re.split(r"\n\s*\n", text.partition("\f")[0]):
        lines = paragraph.removeprefix("\b\n")
        yield f"{paragraph}\n" if lines == paragraph else f"```text\n{lines}\n```\n"


def commands() -> str:
    contexts = list(_contexts(click.Context(main, info_name="balancer", **main.context_settings)))
    uses = Counter(option for context in contexts for option in _options(context))
    shared = [option for option, count in uses.items() if count >= _SHARED_BY]
    parts = ["# Commands\n", "Each command prints its part of this page with `--help`.\n", "## Shared options\n"]
    parts.append(_table(("Option", "Meaning"), shared))
    for context in contexts:
        usage = " ".join([context.command_path, *context.command.collect_usage_pieces(context)])
        level = "##" if context.command_path.count(" ") == 1 else "###"
        parts += [f"{level} {context.command_path}\n", f"```text\n{usage}\n```\n", *_description(context.command)]
        options = _options(context)
        if own := [option for option in options if option not in shared]:
            parts.append(_table(("Option", "Meaning"), own))
        if names := [option[0] for option in options if option in shared]:
            parts.append(f"[Shared options](#shared-options): {', '.join(names)}\n")
    return "\n".join(parts)


PAGES: dict[str, Callable[[], str]] = {
    "commands.md": commands,
    "configuration.md": configuration,
    "events.md": events,
    "metrics.md": metrics,
    "problems.md": problems,
    "reasons.md": reasons,
}


def page(name: str) -> str:
    """Return the text of a page. The mark follows the title, because a site takes the title from the first line."""
    title, _, rest = PAGES[name]().partition("\n")
    return f"{title}\n\n{MARK}{rest}"


if __name__ == "__main__":
    if not FOLDER.is_dir():
        raise SystemExit(f"{FOLDER} does not exist: run this command in a clone of the repository")
    for name in PAGES:
        (FOLDER / name).write_text(page(name), encoding="utf-8")
    repair_pages()
