"""Log calls fit the table of events, and docs/reference/access-log.md lists the fields of the access log."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from balancer.config.model.access_log_fields import FIELDS, FURTHER
from balancer.telemetry import events
from balancer.telemetry.access_line import ENDINGS, format_line, head_of
from balancer.telemetry.events import EVENTS

PROJECT = Path(__file__).resolve().parents[3]
PAGE = (PROJECT / "docs/reference/access-log.md").read_text(encoding="utf-8")
SOURCES = sorted((PROJECT / "balancer").rglob("*.py"))
METHODS = {"debug", "info", "warning", "error", "exception", "critical"}
CONSTANTS = {name: value for name, value in vars(events).items() if isinstance(value, str) and value in EVENTS}


def loggers(tree: ast.AST) -> set[str]:
    """Return the names of the variables that have a logger, because `get_logger(...)` is assigned to them."""
    return {
        ast.unparse(target)
        for node in ast.walk(tree)
        if isinstance(node, ast.Assign) and "get_logger" in ast.unparse(node.value)
        for target in node.targets
    }


def log_calls(tree: ast.AST) -> Iterator[ast.Call]:
    """Yield every call of a log method, either of a variable in `loggers` or directly of `get_logger()`."""
    known = loggers(tree)
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in METHODS:
            owner = ast.unparse(node.func.value)
            if owner in known or "get_logger" in owner:
                yield node


def breaches(source: str) -> list[str]:
    """Return the problems of the log calls in the source text of a module."""
    if "get_logger" not in source:
        return []  # most modules have no logger, and parsing them takes seconds
    found = []
    for call in log_calls(ast.parse(source)):
        first = call.args[0] if call.args else None
        text = ast.unparse(call)
        if not (isinstance(first, ast.Attribute) and ast.unparse(first.value) == "events") or len(call.args) != 1:
            found.append(f"not one constant of `events`: {text}")
        elif first.attr not in CONSTANTS:
            found.append(f"no such event: {text}")
        else:
            known = {*EVENTS[CONSTANTS[first.attr]].fields, "exc_info"}
            extra = {keyword.arg for keyword in call.keywords} - known
            if extra:
                found.append(f"fields that the table does not have, {sorted(map(str, extra))}: {text}")
    return found


def test_log_calls_use_only_events_and_fields_of_the_table() -> None:
    sources = {path.relative_to(PROJECT).as_posix(): path.read_text(encoding="utf-8") for path in SOURCES}
    del sources["balancer/daemon/saved_state/cache_file.py"]  # its users name the events; the next test has them
    assert [(path, breach) for path, source in sources.items() for breach in breaches(source)] == []


def test_the_events_of_each_cache_file_have_its_fields() -> None:
    calls = [call for path in SOURCES for call in re.findall(r"= CacheFile\(\s*(.*)", path.read_text(encoding="utf-8"))]
    named = [re.findall(r"\bevents\.(\w+)", call) for call in calls]
    assert {len(names) for names in named} == {2}
    assert [name for names in named for name in names if {"path", "error"} - {*EVENTS[CONSTANTS[name]].fields}] == []


@pytest.mark.parametrize(
    "call",
    [
        'log.info("worker.started")',
        "log.info(events.WORKER_EATEN)",
        "log.info(events.WORKER_STARTED, color=1)",
        "log.info(events.WORKER_STARTED, **fields)",
        "log.info(events.WORKER_STARTED, 1)",
        "log.info(f'worker {n}')",
        "structlog.get_logger().error('x')",
    ],
)
def test_a_log_call_that_does_not_fit_the_table_is_reported(call: str) -> None:
    assert breaches(f"log = structlog.get_logger()\n{call}\n")


def test_a_log_call_that_fits_the_table_is_not_reported() -> None:
    assert breaches("log = structlog.get_logger()\nlog.info(events.WORKER_STARTED, worker=1, pid=2)\n") == []


def test_every_event_is_logged_somewhere() -> None:
    sources = [path.read_text(encoding="utf-8") for path in SOURCES if path.name != "events.py"]
    used = {name for source in sources for name in re.findall(r"\bevents\.(\w+)", source)}
    assert CONSTANTS.keys() - used == set()


def test_event_names_have_the_form_subject_dot_event() -> None:
    assert [name for name in EVENTS if not re.fullmatch(r"[a-z_]+\.[a-z_]+", name)] == []
    assert len(EVENTS) == len(CONSTANTS)


def rows_under(heading: str) -> list[tuple[str, ...]]:
    """Return the rows of the table under this heading in docs/reference/access-log.md, without the header row."""
    section = PAGE.split(f"## {heading}\n")[1].split("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("|")][2:]
    return [tuple(cell.strip() for cell in row.strip("|").split("|")) for row in rows]


def test_the_page_lists_the_fields_of_an_access_log_line_in_their_order() -> None:
    line = format_line(
        0.0, b"i", b"c", head_of("l", "r", "p"), b"b", 1, b"GET", b"/", 200, ENDINGS["ok"], 0, 0, 0.0, 0.0, 0.0
    )
    assert [row[0] for row in rows_under("Default fields")] == [f"`{field}`" for field in json.loads(line)]
    assert rows_under("Default fields") == [(f"`{name}`", meaning) for name, meaning in FIELDS.items()]


def test_the_page_lists_the_values_that_only_custom_log_formats_can_use() -> None:
    rows = rows_under("Further values")
    assert rows[: len(FURTHER)] == [(f"`{name}`", meaning) for name, meaning in FURTHER.items()]
