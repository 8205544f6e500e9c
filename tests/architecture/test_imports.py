"""Checks the contracts in pyproject.toml: imports go only downward, and modules that make decisions do no I/O."""

import ast
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest


def lint_imports(folder: Path) -> subprocess.CompletedProcess[str]:
    """Run import-linter on the package below `folder` with the contracts of the pyproject.toml there."""
    code = "import sys; sys.path.insert(0, '.'); from importlinter.cli import lint_imports; sys.exit(lint_imports())"
    return subprocess.run([sys.executable, "-c", code], cwd=folder, capture_output=True, text=True, timeout=100)


@pytest.mark.ci
def test_imports_follow_the_contracts(project: Path) -> None:
    result = lint_imports(project)
    assert result.returncode == 0, result.stdout + result.stderr


# Exchanges refer to their worker and its plans, and decision code names the type of the `Random` that it gets.
ONLY_AT_RUN_TIME = ("Inside the data path", "Decision code does no I/O")


def counting_types(project: Path) -> str:
    """Return a pyproject.toml with which imports for types count. The linter has one switch for all contracts."""
    text = (project / "pyproject.toml").read_text(encoding="utf-8")
    switch = "exclude_type_checking_imports = true"
    assert switch in text
    tables = re.split(r"(?m)^(?=\[)", text.replace(switch, ""))
    return "".join(table for table in tables if not any(f'name = "{name}' in table for name in ONLY_AT_RUN_TIME))


@pytest.mark.ci
def test_imports_for_types_follow_the_contracts_too(project: Path, tmp_path: Path) -> None:
    """One import is added, which shows that the check sees them."""
    shutil.copytree(project / "balancer", tmp_path / "balancer", ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "pyproject.toml").write_text(counting_types(project), encoding="utf-8")
    (tmp_path / "balancer/daemon/health/added.py").write_text("if TYPE_CHECKING:\n    import balancer.daemon.notify\n")
    report = lint_imports(tmp_path).stdout
    breaches = re.findall(r"(\S+) is not allowed to import (\S+):", " ".join(report.split()))
    assert breaches == [("balancer.daemon.health", "balancer.daemon.notify")], report


BREACHES = (  # the file, its new line, and a part of the report
    ("protocols/http1/__init__.py", "import socket", "balancer.protocols.http1 -> socket"),
    ("balancing/__init__.py", "import random", "balancer.balancing -> random"),
    ("balancing/backend.py", "import balancer.telemetry.metrics", "balancing.backend -> balancer.telemetry.metrics"),
    ("errors.py", "import balancer.protocols.http1", "balancer.errors -> balancer.protocols.http1"),
    ("cli/status.py", "lazy import structlog", "balancer.cli.status -> structlog"),
    ("misc.py", "", "balancer.misc"),  # in no layer
)


@pytest.mark.ci
def test_each_import_that_breaks_a_contract_is_reported(project: Path, tmp_path: Path) -> None:
    shutil.copytree(project / "balancer", tmp_path / "balancer", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(project / "pyproject.toml", tmp_path)
    for module, line, _ in BREACHES:
        with (tmp_path / "balancer" / module).open("a", encoding="utf-8") as file:
            file.write(f"\n{line}\n")
    result = lint_imports(tmp_path)
    report = " ".join(result.stdout.split())
    assert result.returncode != 0
    assert [part for _, _, part in BREACHES if part not in report] == [], result.stdout


CHECKING = ("pydantic", "yaml", "balancer.config.schema.file", "balancer.config.load")
SUPERVISING = ("asyncio", "uvloop", "structlog", "balancer.daemon.supervisor", "balancer.proxy.exchange")
SERVING = ("balancer.proxy", "balancer.protocols.http2", "balancer.transport.sockets.layer")
UNUSED_AT_FIRST = ("click", "prometheus_client", "balancer.cluster.peers", "balancer.cluster.member", "ctypes")
STATUS = "balancer.cli.main, balancer.cli.status, balancer.cli.status_tables"
FOR_SOME_USERS = (
    "acme",
    "balancer.client.blocking",
    "bcrypt",
    "boto3",
    "brotli",
    "crossplane",
    "cryptography",
    "dns",
    "google.protobuf",
    "isal",
    "josepy",
    "lexicon",
    "passlib",
    "requests",
    "zlib_ng",
)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("balancer.daemon.workers.worker_main", (*CHECKING, *UNUSED_AT_FIRST, "email", "balancer.daemon.supervisor")),
        ("balancer.daemon.loading.loader_main", (*SUPERVISING, *UNUSED_AT_FIRST)),
        ("balancer.daemon.startup", UNUSED_AT_FIRST),
        ("balancer.daemon.preload", ("click", "prometheus_client", "balancer.cluster.member")),
        ("balancer.daemon.handover.keeper", (*CHECKING, *SUPERVISING, *UNUSED_AT_FIRST, "msgspec")),
        (STATUS, (*CHECKING, *SUPERVISING, *SERVING, "prometheus_client", "balancer.config.model")),
        ("balancer.daemon.member_process.member_main", CHECKING),
    ],
    ids=["worker", "loader", "supervisor", "fork server", "keeper", "status", "member"],
)
def test_a_process_loads_no_module_that_it_does_not_need(module: str, unwanted: tuple[str, ...]) -> None:
    """A process needs nearly all of its start for imports."""
    code = f"import sys, {module}; print([name for name in {unwanted + FOR_SOME_USERS} if name in sys.modules])"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=True)
    assert result.stdout.strip() == "[]"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("module", "argument"),
    [("balancer", "example"), *((f"balancer.daemon.{name}", "{}") for name in ("worker", "member", "load_config"))],
)
def test_the_garbage_collector_runs_but_ignores_the_imported_modules(module: str, argument: str) -> None:
    """Each process ends right after its imports, because it has no valid orders or no input."""
    code = (
        "import atexit, gc, os, runpy\n"
        "atexit.register(lambda: os.write(1, b'<%r %r>' % (gc.isenabled(), gc.get_freeze_count() > 5000)))\n"
        f"runpy.run_module({module!r}, run_name='__main__')"
    )
    result = subprocess.run([sys.executable, "-c", code, argument], input=b"", capture_output=True, timeout=60)
    assert b"<True True>" in result.stdout + result.stderr


def late_imports(path: Path) -> set[str]:
    """The dotted names that functions in this file import. Some are modules, and some their attributes."""
    names: set[str] = set()
    text = path.read_text(encoding="utf-8")
    if "    from balancer" not in text and "    import balancer" not in text:
        return names
    for function in ast.walk(ast.parse(text)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.Import):
                    names |= {alias.name for alias in node.names}
                elif isinstance(node, ast.ImportFrom):
                    names |= {str(node.module), *(f"{node.module}.{alias.name}" for alias in node.names)}
    return names


@pytest.mark.ci
def test_workers_and_loaders_import_none_of_our_modules(project: Path) -> None:
    """pip may have replaced them. Import such a module at the top of the file, or in balancer/daemon/preload.py."""
    code = "import sys, balancer.daemon.preload; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split())
    files = {
        ".".join(path.relative_to(project).with_suffix("").parts): path for path in project.glob("balancer/**/*.py")
    }
    late = {name for module in loaded & files.keys() for name in late_imports(files[module])} & files.keys()
    assert "balancer.transport.tls.member_tls" in late
    assert late - loaded == set()


LAZY = re.compile(r"^lazy (import|from) |__lazy_modules__|set_lazy_imports", re.MULTILINE)


@pytest.mark.ci
def test_only_commands_import_lazily(project: Path) -> None:
    """A daemon would import from files that pip has replaced, and mypyc imports at once.

    The contracts let no other package import a command, so a daemon has only those that `balancer run` loads.
    """
    lazy = {
        ".".join(path.relative_to(project).with_suffix("").parts).removesuffix(".__init__")
        for path in project.glob("balancer/**/*.py")
        if LAZY.search(path.read_text(encoding="utf-8"))
    }
    lazy -= {"balancer.lazy_imports", "balancer.daemon.processes.held_modules"}  # both provide for replaced files
    assert "balancer.cli.status" in lazy
    assert {name for name in lazy if not name.startswith("balancer.cli.")} == set()

    code = "import sys, balancer.cli.main, balancer.cli.run; print(*sys.modules)"
    in_daemon = set(subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split())
    assert lazy & (in_daemon | late_imports(project / "balancer/cli/run.py")) == set()

    compiled = (project / "setup.py").read_text(encoding="utf-8").partition('DATA_PATH = """')[2].partition('"""')[0]
    assert "proxy" in compiled
    assert not re.search(r"^cli\b", compiled, re.MULTILINE)


@pytest.mark.ci
def test_workers_do_not_carry_the_code_of_the_admin_api_or_the_saved_state() -> None:
    """Whatever the fork server imports needs memory in each worker too."""
    code = "import sys, balancer.daemon.preload; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split())
    assert "balancer.daemon.workers.worker_main" in loaded
    assert loaded.isdisjoint({"balancer.admin", "balancer.daemon.saved_state.state_folder"})
