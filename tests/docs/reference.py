"""Writes the reference pages of the manual from the tables in the code: `python -m tests.docs.reference`.

A test fails if a page in docs/reference/ differs from what this module writes.
"""

import inspect
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import click

from balancer.admin.problems.causes import CAUSES
from balancer.admin.problems.kinds import KINDS
from balancer.admin.udp_listeners import DROPS
from balancer.cli.main import main
from balancer.errors import BACKEND_UNHEALTHY, OUTCOMES, Outcome, Retryable, Source
from balancer.fleet.keys import TABLE, Key
from balancer.telemetry.events import EVENTS
from balancer.telemetry.metrics import ERROR_RESPONSE, FAMILIES, SHOWN_BOUNDS, Family, Kind
from tests.docs.code_links import repair_pages
from tests.docs.config_reference import reference as configuration

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"
MARK = "<!-- Written by `python -m tests.docs.reference`. Change the code, not this page. -->\n"

_SHARED_BY = 4  # an option that so many commands have is described once
_SHORT_REMEDY = 50  # a remedy with fewer characters is repeated in each row
_SHORT_PARAGRAPH = 150  # a paragraph of help with fewer characters is repeated for each command

_USUAL_EXIT = re.compile(r"\s*Exit\s+status:\s+0\s+(done|shown),\s+1\s+refused,\s+2\s+no\s+daemon\s+reached\.")
_VALUE_RANGE = re.compile(r"; [\d<=]*x[<>=\d]+(?=\])|\s+\[[\d<=]*x[<>=\d]+\]")  # as click prints it: [1<=x<=9]

_COMMANDS = """# Commands

With `--help`, each command prints its part of this page, and the ranges of its numbers. A command that asks the daemon
exits with 0 if it is done, 1 if it was refused, and 2 if it reached no daemon, unless its section says otherwise.
"""

_METRICS = """# Metrics

`GET /metrics` at the metrics port or the admin address returns these metrics. \
[Monitoring](../how-to/monitoring.md) shows how to use them.

- Metrics that end in `_total` are counters. The others are gauges, unless they are marked as histograms.
- The values are sums over all workers, and counters never decrease. A worker that crashes loses the counts of its last
  second.
- Labels, in braces, have names from the configuration or fixed words, so traffic cannot add series without limit. The
  value `-` means "none".
- The label `code` is the class of a status (`1xx` to `5xx`), or `none` if there was no status.
- The request counters of routes and backends begin at 0, so `rate` does not miss the first increase. Histograms and
  other series can appear with their first event.
- The buckets of histograms end at {bounds} seconds.
"""

_EVENTS = """# Events

The balancer writes these events to standard error ([logs](../how-to/logs.md)). Each has the fields `time`, `level`,
`event` and `process`. Events of workers also have `worker`, and internal errors have `exception`. The other fields
follow the event's name in brackets. A field whose value is not known is left out.

An event with the field `unlogged` is logged at most once a minute for each cause, or for each client and cause, unless
its entry says otherwise. `unlogged` counts the cases in between.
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

`balancer status`, `balancer top` and the dashboard list problems in the order of this page: those that make most
requests fail come first. Numbers of requests and clients refer to the last minute. A drained backend has no problems.

Each entry has the cause, and then the usual remedy. A problem names a more exact one if it can. After you change the
configuration, run `balancer reload`. [Troubleshooting](../how-to/troubleshooting.md) shows how to go on.
"""

_KEYS = """# Keys in the cluster

Keys below `/balancer/` belong to the balancers, and [need a credential](members.md#without-users), except for \
reading the public ones. Each value has a `version`, because formats may change.
"""

_KEYS_OF_PROGRAMS = """\
Programs may write drains and weights. Compare `mod_revision` in a transaction, so that no operator's change is \
lost. `weight: null` sets no weight, and the field `decisions` may be left out.

```json
{"version": 1, "weight": 3, "drained": true, "keep_sessions": false, "by": "lb1", "at": "2026-11-21T12:00:00.000Z"}
```

## Registered backends

The value is `host:port`, `http://host:port`, or `{"address": "10.0.0.5:8080", "weight": 2, "max_connections": 100, \
"backup": false}`. Only `address`, or `Addr` of etcd's Go library, is required. Host names are [looked \
up](failure-rules.md#names-of-backends). Unix sockets and `https://` are refused; only the pool's `tls` decides \
about TLS.

A key that was written without a credential before a pool named its prefix is ignored and logged. Only an upgrade \
keeps such keys.

A pool takes up to 1,000 registrations, and the file's backend wins over one of the same name. A local drain or \
weight ends when the key gets a new value. While the cluster does not answer, the backends stay.
"""


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    cells = ([" ".join(cell.split()).replace("|", "\\|") for cell in row] for row in rows)
    return "".join(f"| {' | '.join(row)} |\n" for row in (headings, ["---"] * len(headings), *cells))


def _definitions(entries: Iterable[tuple[str, str]]) -> str:
    return "".join(f"- {term}: {' '.join(text.split())}\n" for term, text in entries)


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _metric(family: Family) -> str:
    labels = (*family.labels, "code") if family.kind is Kind.CODES else family.labels
    name = f"`{family.name}{{{', '.join(labels)}}}`" if labels else f"`{family.name}`"
    return f"{name} (histogram)" if family.kind is Kind.HISTOGRAM else name


def metrics() -> str:
    head = _METRICS.format(bounds=", ".join(f"{bound:g}" for bound in SHOWN_BOUNDS))
    return f"{head}\n## All metrics\n\n{_definitions((_metric(each), each.help) for each in FAMILIES.values())}"


def events() -> str:
    entries = (
        (f"**`{name}`** ({_names(each.fields)})" if each.fields else f"**`{name}`**", each.help)
        for name, each in sorted(EVENTS.items())
    )
    return f"{_EVENTS}\n{_definitions(entries)}"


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


def _problem_remedy(remedy: str) -> str:
    """Return the remedy without the reload, which the page names once, and with links in place of paths."""
    remedy = re.sub(r"(, then|\. Then) run `balancer reload`\.$", ".", remedy)
    return re.sub(r"docs/([\w-]+/([\w-]+\.md))", r"[\2](../\1)", remedy)


def problems() -> str:
    entries = ((f"**`{each.name}`**", f"{each.meaning} {_problem_remedy(each.remedy)}") for each in KINDS.values())
    return f"{_PROBLEMS}\n{_definitions(entries)}"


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
    return [(f"`{record[0]}`", _VALUE_RANGE.sub("", record[1])) for record in records if record is not None]


def _description(command: click.Command) -> Iterator[str]:
    """Yield the paragraphs of a command's help. In click, a paragraph that begins with \\b keeps its lines."""
    text = "\n\n".join(inspect.cleandoc(part) for part in (command.help, command.epilog) if part)
    text = _USUAL_EXIT.sub("", text.partition("\f")[0])
    for paragraph in re.split(r"\n\s*\n", text):
        lines = paragraph.removeprefix("\b\n")
        yield f"{paragraph}\n" if lines == paragraph else f"```text\n{lines}\n```\n"


def _new_paragraphs(context: click.Context, printed_at: dict[str, str]) -> Iterator[str]:
    """Yield the help of a command. A link replaces the long paragraphs that `printed_at` has for another command."""
    linked = set()
    for paragraph in _description(context.command):
        first = printed_at.setdefault(paragraph, context.command_path)
        if first == context.command_path or len(paragraph) < _SHORT_PARAGRAPH:
            yield paragraph
        elif first not in linked:
            linked.add(first)
            yield f"It behaves and exits like [`{first}`](#{first.replace(' ', '-')}).\n"


def commands() -> str:
    contexts = list(_contexts(click.Context(main, info_name="balancer", **main.context_settings)))
    uses = Counter(option for context in contexts for option in _options(context))
    shared = [option for option, count in uses.items() if count >= _SHARED_BY]
    parts = [_COMMANDS, "## Shared options\n", _definitions(shared)]
    printed_at: dict[str, str] = {}
    for context in contexts:
        level = "##" if context.command_path.count(" ") == 1 else "###"
        parts.append(f"{level} {context.command_path}\n")
        arguments = [piece for piece in context.command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
        if arguments and not isinstance(context.command, click.Group):
            parts.append(f"Arguments: `{' '.join(arguments)}`\n")
        parts += _new_paragraphs(context, printed_at)
        options = _options(context)
        if own := [option for option in options if option not in shared]:
            parts.append(_definitions(own))
        if names := [re.findall(r"--[\w-]+", option[0])[0] for option in options if option in shared]:
            parts.append(f"[Shared options](#shared-options): {_names(names)}\n")
    return "\n".join(parts)


def _properties(key: Key[Any]) -> str:
    lease = f"{key.lease / 3600:g} h" if key.lease >= 3600 else f"{key.lease:g} s"
    most = f"{key.most:,} keys" if key.most < sys.maxsize else ""
    size = f"{key.size // 1024} KiB" if key.size < sys.maxsize else ""
    parts = lease if key.lease else "", most, size, "public" if key.is_public else "", key.protection.label
    return ", ".join(filter(None, parts))


def cluster_keys() -> str:
    rows = ((f"`{key.pattern}`", key.content, _properties(key)) for key in TABLE)
    return "\n".join([_KEYS, _table(("Key", "Content", "Lease, limits, protection"), rows), _KEYS_OF_PROGRAMS])


PAGES: dict[str, Callable[[], str]] = {
    "cluster-keys.md": cluster_keys,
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
