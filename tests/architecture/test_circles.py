"""Circles of imports, and the border of the backend side. Imports for types count."""

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

CIRCLE_MAX = 15  # files; a reader must keep all files of a circle in mind at once
BACKEND_SIDE = "balancer.proxy.upstream."

type Graph = dict[str, set[str]]


def imports(tree: ast.Module, *, for_types: bool = True) -> set[str]:
    """The names that a module imports from. `from a import b` gives `a` and `a.b`, because b may be a module."""
    found: set[str] = set()
    nodes: list[ast.AST] = [tree]
    while nodes:
        node = nodes.pop()
        if isinstance(node, ast.ImportFrom):
            found |= {node.module or "", *(f"{node.module}.{alias.name}" for alias in node.names)}
        elif isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif for_types or not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
            nodes += [child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)]
    return found


def reachable(graph: Graph, start: str) -> set[str]:
    seen, left = set(), [start]
    while left:
        new = graph[left.pop()] - seen
        seen |= new
        left += new
    return seen


def largest_circle(graph: Graph) -> list[str]:
    reached = {module: reachable(graph, module) for module in graph}
    return max((sorted(other for other in reached[module] if module in reached[other]) for module in graph), key=len)


@pytest.fixture(scope="module")
def trees(project: Path) -> dict[str, ast.Module]:
    files = [file for name in ("proxy", "daemon", "fleet") for file in (project / "balancer" / name).rglob("*.py")]
    return {".".join(file.relative_to(project).with_suffix("").parts): ast.parse(file.read_bytes()) for file in files}


def graph_of(trees: dict[str, ast.Module], package: str, *, for_types: bool = True) -> Graph:
    inside = {module for module in trees if module.startswith(f"balancer.{package}.")}
    assert len(inside) > 30
    return {module: imports(trees[module], for_types=for_types) & inside for module in inside}


@pytest.mark.parametrize("package", ["proxy", "daemon", "fleet"])
def test_no_circle_of_imports_is_large(trees: dict[str, ast.Module], package: str) -> None:
    circle = largest_circle(graph_of(trees, package))
    assert len(circle) <= CIRCLE_MAX, circle


def test_the_data_path_has_no_circle_at_run_time(trees: dict[str, ast.Module]) -> None:
    graph = graph_of(trees, "proxy", for_types=False)
    assert len(list(TopologicalSorter(graph).static_order())) == len(graph)


def test_the_backend_side_imports_no_other_part_of_the_data_path(trees: dict[str, ast.Module]) -> None:
    graph = graph_of(trees, "proxy")
    used = {other for module in graph if module.startswith(BACKEND_SIDE) for other in graph[module]}
    assert {module for module in used if not module.startswith(BACKEND_SIDE)} == set()


def test_only_connections_know_transports_and_framing(trees: dict[str, ast.Module]) -> None:
    secrets = {"transport", "encode_chunk", "last_chunk", "LAST_CHUNK", "ChunkedDecoder", "ResponseBody"}
    folders = tuple(f"balancer.proxy.{name}." for name in ("upstream", "exchange", "cache", "files", "gates"))
    found = {
        (module, name)
        for module, tree in trees.items()
        if module.startswith(folders) and not module.startswith(f"{BACKEND_SIDE}connections.")
        for node in ast.walk(tree)
        if (name := getattr(node, "attr", None) or getattr(node, "id", None)) in secrets
    }
    assert found == set()


def test_the_checks_see_circles_through_imports_for_types() -> None:
    sources = {
        "p.a": "if TYPE_CHECKING:\n    from p.b import B",
        "p.b": "from p import c",
        "p.c": "import p.a",
        "p.d": "",
    }
    parsed = {module: ast.parse(source) for module, source in sources.items()}
    for for_types, expected in ((True, ["p.a", "p.b", "p.c"]), (False, [])):
        graph = {module: imports(tree, for_types=for_types) & parsed.keys() for module, tree in parsed.items()}
        assert largest_circle(graph) == expected


@pytest.mark.parametrize(
    ("directory", "forbidden"), [("tests/support", r"loadtest\b"), ("loadtest", r"tests\.(?!support\b)")]
)
def test_load_tests_build_only_on_the_support_of_tests(project: Path, directory: str, forbidden: str) -> None:
    files = (project / directory).rglob("*.py")
    statement = re.compile(rf"^\s*(?:from|import) {forbidden}", re.MULTILINE)
    assert [file for file in files if statement.search(file.read_text())] == []


def test_the_architecture_shows_each_package(project: Path) -> None:
    packages = {file.parent.name for file in (project / "balancer").glob("*/__init__.py")}
    picture = (project / "docs/internals/architecture.md").read_text().partition("## Packages")[2].split("```")[1]
    assert packages <= set(picture.split())
