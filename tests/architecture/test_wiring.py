"""A part of the daemon is complete when it is built. Otherwise a forgotten step shows only in a rare configuration."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

BUILDERS = ("components", "data_plane", "fleet_host", "floating_address", "own_member", "succession", "supervisor")


def is_own(field: ast.Attribute) -> bool:
    return isinstance(field.value, ast.Name) and field.value.id == "self"


def assigned(node: ast.AST) -> list[ast.Attribute]:
    return [each for each in ast.walk(node) if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)]


def late_steps(text: str, *, builds_parts: bool) -> Iterator[str]:
    if not builds_parts and "def connect(" not in text and " lambda" not in text:
        return
    tree = ast.parse(text)
    if builds_parts:
        yield from (f"assigns {ast.unparse(field)}" for field in assigned(tree) if not is_own(field))
    for node in ast.walk(tree):
        match node:
            case ast.FunctionDef(name="connect", returns=ast.Constant(None)) if any(map(is_own, assigned(node))):
                yield "is completed by connect"
            case ast.Assign(targets=[ast.Attribute() as field], value=ast.Lambda()) if not is_own(field):
                yield f"gives a callback to {ast.unparse(field)}"


@pytest.mark.ci
def test_no_part_is_completed_later(project: Path) -> None:
    package = project / "balancer"
    builders = {*(package / f"daemon/{name}.py" for name in BUILDERS), package / "fleet/parts.py"}
    files = {*builders, *package.glob("daemon/**/*.py"), *package.glob("fleet/**/*.py")}
    found = [
        f"{file.relative_to(package)} {step}"
        for file in sorted(files)
        for step in late_steps(file.read_text("utf-8"), builds_parts=file in builders)
    ]
    assert found == []


@pytest.mark.parametrize(
    ("code", "builds_parts", "expected"),
    [
        ("self.workers.on_login = received", True, ["assigns self.workers.on_login"]),
        ("self.workers = Workers(on_login=lambda: 0)", True, []),
        ("view.finder = lambda: []", False, ["gives a callback to view.finder"]),
        ("def connect(self, view) -> None:\n    self._view = view", False, ["is completed by connect"]),
        ("def connect(self, worker) -> None:\n    worker.send(self._memory)", False, []),
    ],
)
def test_the_check_sees_each_kind_of_late_step(code: str, builds_parts: bool, expected: list[str]) -> None:
    assert list(late_steps(code, builds_parts=builds_parts)) == expected
