"""Checks `balancer/proxy`: only the methods of an object change its fields, and compiled modules stay fast."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

COUNTED = "counted for each request or response: a call would cost more than the count"
RECORD = "a record that only this module makes and uses"
FREED = "two objects refer to each other: without this they would stay until the garbage collector runs"
ALLOWED_CHANGES = {
    ("picker", "budget.requests"): COUNTED,
    ("accounting", "counters.succeeded_at"): COUNTED,
    ("accounting", "backend.answering"): COUNTED,
    ("accounting", "self._backend.answering"): COUNTED,
    ("attempt", "connections.answered"): COUNTED,
    ("choice", "budget.requests"): COUNTED,
    ("fastcgi", "self.connections.bytes_out"): COUNTED,
    ("http1", "self.connections.bytes_out"): COUNTED,
    ("http2", "self._pool.bytes_in"): COUNTED,
    ("tcp", "self.connections.bytes_out"): COUNTED,
    ("upstream", "self.connections.bytes_in"): COUNTED,
    ("upstream", "self.connections.bytes_out"): COUNTED,
    ("judging", "counters.first_byte"): COUNTED,
    ("judging", "counters.first_byte_logs"): COUNTED,
    ("judging", "counters.last_first_byte"): COUNTED,
    ("judging", "counters.spoiled"): COUNTED,
    ("judging", "backend.answered_target"): COUNTED,
    ("client_connections", "downstream.counted_for"): "the key of a count that only `ClientConnections` keeps",
    ("downstream", "self.forwarder.view_of"): "forgotten after each request: a call would cost more than the change",
    ("retired_generations", "state.connections"): FREED,
    ("snapshot_builder", "backend.connections"): "`BackendState` carries them for this package and never uses them",
    ("file_cache", "entry.fresh_until"): RECORD,
    ("file_cache", "entry.idle"): RECORD,
    ("file_cache", "oldest.idle"): RECORD,
    ("threads", "file.descriptor"): "only `FileThreads` opens and closes files",
    ("threads", "file.users"): "only `FileThreads` opens and closes files",
    ("retired_generations", "record.busy"): RECORD,
    ("retired_generations", "record.looked_through"): RECORD,
    ("ports", "held.is_read"): RECORD,
    ("silence_watch", "pool.held"): RECORD,
    ("silence_watch", "pool.looked_at"): RECORD,
    ("silence_watch", "pool.suspension_logged_at"): RECORD,
    ("silence_watch", "pool.plan"): RECORD,
    ("silence_watch", "pool.backends"): RECORD,
    ("silence_watch", "pool.settings"): RECORD,
}
"""Changes of another object's fields, (module, target), with the reason."""


def foreign_changes(source: str) -> Iterator[str]:
    """Assignments to fields of objects other than `self`. Objects to which `self` refers count, too.

    A function may change an object that it has made, until it passes the object on.
    """
    for function in ast.walk(ast.parse(source)):
        if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(function))
        made = {
            name.id
            for node in nodes
            if isinstance(node, ast.Assign) and isinstance(node.value, ast.Call)
            if isinstance(node.value.func, ast.Name) and node.value.func.id[0].isupper()
            for name in node.targets
            if isinstance(name, ast.Name)
        }
        for node in nodes:
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store | ast.Del):
                owner = ast.unparse(node.value)
                if owner != "self" and owner not in made:
                    yield ast.unparse(node)


@pytest.fixture(scope="module")
def sources(project: Path) -> dict[Path, str]:
    files = [file for file in (project / "balancer" / "proxy").rglob("*.py") if file.name != "__init__.py"]
    found = {file: file.read_text(encoding="utf-8") for file in files}
    assert len(found) > 80
    return found


def test_only_the_object_that_owns_a_field_changes_this_field(sources: dict[Path, str]) -> None:
    changes = {(file.stem, target) for file, source in sources.items() for target in foreign_changes(source)}
    assert changes - ALLOWED_CHANGES.keys() == set(), "let the owner change it: call a method, or return a decision"
    assert ALLOWED_CHANGES.keys() - changes == set(), "exceptions that are not needed any more"


def test_only_the_account_tells_a_pool_about_an_attempt(project: Path) -> None:
    tells = re.compile(
        r"loads\.own\[.*\] [-+]=|\.answering [-+]=|state\.on_finished\(|waiters\.(add|remove|lose)\("
        r"|limiter\.(started|answered|wasted|ended|streams)\(|judging import|stopwatch import"
    )
    files = [file for folder in ("proxy", "diagnosis") for file in (project / "balancer" / folder).rglob("*.py")]
    lines = ((file.name, line) for file in files for line in file.read_text(encoding="utf-8").splitlines())
    assert {name for name, line in lines if tells.search(line)} == {"accounting.py"}


def test_the_check_finds_changes_to_fields_of_other_objects() -> None:
    source = (
        "def f(self, x):\n    x.y = 1\n    self.x.y += 1\n    self.y = x.y\n    new = New()\n    new.y, x.z = 1, 2\n"
    )
    assert list(foreign_changes(source)) == ["x.y", "self.x.y", "x.z"]


@pytest.fixture(scope="module")
def compiled(project: Path) -> dict[str, ast.Module]:
    """The modules that mypyc compiles, by file."""
    text = (project / "setup.py").read_text(encoding="utf-8")
    names = {"re": re, "Path": Path}
    exec(text[text.index("DATA_PATH =") : text.index("def fill_in_commit")], names)
    files = names["data_path"]()
    assert len(files) > 60
    return {file: ast.parse((project / file).read_text(encoding="utf-8")) for file in files}


def test_compiled_modules_have_no_nested_functions(compiled: dict[str, ast.Module]) -> None:
    """With mypyc, a nested function and the variables around it refer to each other. So they stay in memory until the
    next garbage collection, which is rare in a worker.
    """
    nested = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
    found = [
        f"{file}:{inner.lineno}"
        for file, module in compiled.items()
        for outer in ast.walk(module)
        if isinstance(outer, nested)
        for inner in ast.walk(outer)
        if inner is not outer and isinstance(inner, nested)
    ]
    assert found == [], "use functools.partial"


def test_constants_of_compiled_modules_are_final(compiled: dict[str, ast.Module]) -> None:
    """Compiled code looks up a constant that is not final by its name at each use."""
    found = [
        f"{file}:{statement.lineno}"
        for file, module in compiled.items()
        for statement in module.body
        if isinstance(statement, ast.Assign)
        for target in statement.targets
        for name in ast.walk(target)
        if isinstance(name, ast.Name) and isinstance(name.ctx, ast.Store) and name.id.isupper() and len(name.id) > 1
    ]
    assert found == [], "annotate them with Final"
