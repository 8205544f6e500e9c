"""Our processes import no module from the folder where a command is started, and none from the root of a clone."""

import os
import re
import shutil
import signal
import subprocess
import sys
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.engines import with_engine
from tests.support.network.ports import free_ports

PATIENCE = 60

STARTED = "import runpy, sys; print(*{name.partition('.')[0] for name in sys.modules})"


def trap_names() -> set[str]:
    """The names of all modules that a program could import, except for those that Python loads at every start."""
    loaded = subprocess.run([sys.executable, "-c", STARTED], capture_output=True, text=True, check=True).stdout.split()
    installed = {path.name.partition(".")[0] for folder in site_folders() for path in folder.iterdir()}
    names = {*sys.stdlib_module_names, *installed, "sitecustomize", "usercustomize", "config", "tests"}
    ours = ("balancer", "_balancer_command")
    return {name for name in names if name.isidentifier()} - {*loaded, *ours, "sitecustomize", "usercustomize"}


def site_folders() -> list[Path]:
    """The folders of the libraries that the tests use."""
    return [Path(folder) for folder in sys.path if Path(folder).name in ("site-packages", "dist-packages")]


def lay_traps(folder: Path, names: set[str]) -> Path:
    """Write a module for each name. If it is imported, it writes its name to the returned file and fails."""
    sprung = folder / "sprung.txt"
    text = f"open({str(sprung)!r}, 'a').write(__name__ + '\\n')\nraise ImportError('a trap')\n"
    for name in names:
        (folder / f"{name}.py").write_text(text)
    return sprung


@pytest.fixture(scope="module")
def clone(project: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A clone with an editable installation in .venv. In its search path, the root comes before the libraries."""
    root = tmp_path_factory.mktemp("clone") / "My Projects"
    shutil.copytree(project / "balancer", root / "balancer")
    shutil.copy(project / "_balancer_command.py", root)
    shutil.copy(project / "pyproject.toml", root)
    venv.create(root / ".venv", symlinks=True)
    [site_folder] = (root / ".venv").glob("lib/python*/site-packages")
    (site_folder / "editable.pth").write_text("\n".join(map(str, [root, *site_folders()])) + "\n")
    (root / ".venv/bin/balancer").write_text("from _balancer_command import main\nmain()\n")
    return root


@contextmanager
def running(command: list[str], folder: Path, last_line: str) -> Iterator[str]:
    """Run a command until the end of the `with` block. Yields its output up to the line that matches `last_line`."""
    environ = {**os.environ, "PYTHONPATH": os.pathsep}
    with subprocess.Popen(command, cwd=folder, env=environ, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            said = ""
            while not re.search(last_line, said, re.MULTILINE):
                line = process.stdout.readline()
                assert line, f"it ended after: {said}"
                said += line
            yield said
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=PATIENCE)
            assert process.returncode == 0
        finally:
            process.kill()


def run_and_reload(balancer: list[str], folder: Path, of_the_test: Path) -> None:
    """Start all kinds of processes: supervisor, worker, member, the reader of the configuration, and commands."""
    peer, client = free_ports(2)
    member = {"name": "a", "members": {"a": f"127.0.0.1:{peer}"}, "client": f"127.0.0.1:{client}"}
    configuration = {
        "runtime_dir": str(of_the_test / "run"),
        "admin": {"bind": "127.0.0.1:0"},
        "shutdown_delay": "10ms",
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"body": "before"}}],
        "pools": {},
        "coordination": {"embedded": {**member, "data_dir": str(of_the_test / "data")}},
    }
    path = of_the_test / "balancer.yaml"
    path.write_text(with_engine(yaml.safe_dump(configuration)))

    def command(*words: str) -> str:
        environ = {**os.environ, "PYTHONPATH": os.pathsep}
        done = subprocess.run(
            [*balancer, *words], cwd=folder, env=environ, capture_output=True, text=True, timeout=PATIENCE
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    with running([*balancer, "run", str(path)], folder, "^admin .*\n") as said:
        path.write_text(path.read_text().replace("before", "after"))
        assert "reloaded" in command("reload", "--admin", said.split()[-1])
        command("cluster", "lock", "--endpoints", f"http://127.0.0.1:{client}", "a", "--", "true")


@pytest.mark.ci
def test_a_command_imports_nothing_from_the_folder_in_which_it_is_started(clone: Path, tmp_path: Path) -> None:
    """This is true even if PYTHONPATH has an empty entry, which puts this folder first, and if it has another
    `balancer`.
    """
    folder = tmp_path / "here"
    folder.mkdir()
    sprung = lay_traps(folder, {*trap_names(), "balancer"})
    run_and_reload([str(clone / ".venv/bin/python"), str(clone / ".venv/bin/balancer")], folder, tmp_path)
    assert not sprung.exists(), sprung.read_text()


@pytest.mark.ci
def test_python_m_balancer_imports_nothing_from_the_root_of_a_clone(clone: Path, tmp_path: Path) -> None:
    sprung = lay_traps(clone, trap_names())
    balancer = [str(clone / ".venv/bin/python"), "-m", "balancer"]
    run_and_reload(balancer, clone, tmp_path)
    with running([*balancer, "demo", "--port", "0", "--admin-port", "0"], clone, "^Ctrl-C"):
        pass
    assert not sprung.exists(), sprung.read_text()
