"""A command spends most of its time on imports, so each must load only what it uses (`balancer/lazy_imports.py`).

The commands run in new interpreters, as those of users do: a process that has its modules already defers nothing.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import PATIENCE, configuration
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.ci

_COMMAND = """
import atexit, sys, _balancer_command
atexit.register(lambda: print("\\nmodules:", *sys.modules, file=sys.stderr))
_balancer_command.main()
"""
NEVER = ("uvloop", "structlog", "cryptography", "prometheus_client", "balancer.proxy.server", "rich")
CHECKING = ("pydantic", "yaml", "balancer.config.load")
STANDARD = ("asyncio", "ssl", "json", "dataclasses", "tempfile", "random", "queue", "encodings.idna")
FOR_ADMIN = (*NEVER, *CHECKING, *STANDARD, "balancer.config.model")
COMPILED = "balancer.clock"  # like each module of the data path, it loads the library with all of them


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """It has more pools than `status` shows as tables, and a cluster."""
    folder = tmp_path_factory.mktemp("imports")
    peer, client = free_ports(2)
    embedded = {"name": "n1", "members": {"n1": f"127.0.0.1:{peer}"}, "client": f"127.0.0.1:{client}"}
    settings = configuration(workers=1, coordination={"embedded": {**embedded, "data_dir": str(folder / "data")}})
    settings["pools"] |= {f"p{number}": {"backends": ["127.0.0.1:9"]} for number in range(11)}
    with Daemon(settings, folder) as running, pytest.MonkeyPatch.context() as patch:
        patch.setenv("BALANCER_ADMIN", running.admin)
        patch.setenv("BALANCER_ENDPOINTS", f"127.0.0.1:{client}")
        assert wait_until(lambda: running.events("member.became_ready"), PATIENCE)
        yield running


def modules_of(command: str, folder: Path) -> set[str]:
    words = [sys.executable, "-c", _COMMAND, *command.split()]
    result = subprocess.run(words, cwd=folder, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    return set(result.stderr.rpartition("modules:")[2].split())


@pytest.mark.parametrize(
    ("command", "unused", "ours_max"),
    [
        ("--help", (*FOR_ADMIN, COMPILED, "msgspec", "socket"), 10),
        ("--version", (*NEVER, *CHECKING, "asyncio"), 40),
        ("status", (*FOR_ADMIN, COMPILED), 45),
        ("reload", (*FOR_ADMIN, COMPILED), 40),
        ("drain origins 127.0.0.1:9", (*FOR_ADMIN, COMPILED), 40),
        ("check", (*NEVER, "importlib.metadata", "zipfile"), 220),
        ("cluster kv get --prefix /none", (*NEVER, *CHECKING, "balancer.cli.job.job"), 60),
        ("cluster lock name -- true", (*NEVER, *CHECKING), 91),
    ],
    ids=["help", "version", "status", "reload", "drain", "check", "kv get", "lock"],
)
def test_a_command_imports_only_what_it_uses(
    daemon: Daemon, command: str, unused: tuple[str, ...], ours_max: int
) -> None:
    loaded = modules_of(command, daemon.folder)
    assert sorted(loaded.intersection(unused)) == []
    ours = sorted(name for name in loaded if name.startswith("balancer."))
    assert len(ours) <= ours_max, ours


def test_a_command_that_waits_needs_none_of_its_files(daemon: Daemon, tmp_path: Path) -> None:
    """An upgrade under a lock replaces the package of the command that must release the lock."""
    installation = Installation(tmp_path / "site")
    installation.put("1.0")
    lock = [sys.executable, "-c", _COMMAND, "cluster", "lock", "upgrade", "--"]
    script = f"mv {installation.package} {tmp_path}/old; exit 7"
    environ = os.environ | installation.environ
    result = subprocess.run([*lock, "sh", "-c", script], env=environ, cwd=tmp_path, capture_output=True, timeout=60)
    assert (result.returncode, b"Traceback" in result.stderr) == (7, False), result.stderr
    assert modules_of("cluster lock upgrade --timeout 0 -- true", tmp_path)


def test_a_brief_command_ends_with_its_whole_output_and_its_status(daemon: Daemon) -> None:
    """`status --json` leaves its output in the buffer."""
    command = [sys.executable, "-c", _COMMAND, "status"]
    environ = os.environ | {"PYTHONUNBUFFERED": ""}
    shown = subprocess.run([*command, "--problems", "--json"], env=environ, capture_output=True, timeout=60)
    assert shown.returncode == bool(json.loads(shown.stdout)["problems"])
    refused = subprocess.run([*command, "nothing"], env=environ, capture_output=True, timeout=60)
    assert (refused.returncode, b"unknown pool nothing" in refused.stderr) == (1, True)
    with open("/dev/full", "wb") as full:
        lost = subprocess.run([*command, "--problems", "--json"], env=environ, stdout=full, timeout=60)
    assert lost.returncode == 120


def test_finish_imports_what_was_deferred(tmp_path: Path) -> None:
    code = (
        "import gc, sys\n"
        "from balancer import lazy_imports\n"
        "with lazy_imports.brief_process():\n"
        "    from balancer.cli import drain\n"
        "    print('balancer.cli.other_balancers' in sys.modules, gc.isenabled())\n"
        "    lazy_imports.finish()\n"
        "    print('balancer.cli.other_balancers' in sys.modules, gc.isenabled(), sys.get_lazy_imports())\n"
    )
    output = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, text=True, timeout=60)
    assert output.splitlines() == ["False False", "True True normal"]
