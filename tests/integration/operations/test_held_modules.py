"""A supervisor loads a feature's modules at their first use, also when pip has replaced the package."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from balancer.daemon.processes.held_modules import NOT_IN_SUPERVISORS, READ_OTHER_FILES
from tests.support.daemons.installation import Installation

pytestmark = pytest.mark.ci

WITH_A_CLUSTER = (
    "balancer.daemon.acme.shared_orders",
    "balancer.daemon.member_process.member_upgrade",
    "balancer.daemon.fleet_host",
    "balancer.daemon.sources.registered.discovery",
    "balancer.daemon.member_process.upgrade_check",
    "balancer.transport.tls.certificate_authority",
)
FEATURES = {"balancer.config.labels.translation", "balancer.daemon.notify.webhook", "balancer.diagnosis.explaining.way"}

_SUPERVISOR = """
import os, sys
from importlib import import_module
from balancer.daemon.processes import held_modules, lean_modules
lean_modules.install()
import balancer.daemon.preload
held_modules.hold()
from balancer.daemon.startup import supervise
print(*sys.modules)
package = balancer.__path__[0]
os.rename(package, package + ".old")
for name in sys.argv[1:]:
    module = import_module(name)
    for attribute in list(vars(module)):
        getattr(module, attribute)  # resolves a lazy import
print(supervise.__annotations__, os.path.exists(package))
"""


def output_of(code: str, *arguments: str, environ: dict[str, str] | None = None) -> str:
    words = [sys.executable, "-P", "-c", code, *arguments]
    result = subprocess.run(words, env=environ, capture_output=True, text=True, timeout=100)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def of_supervisor() -> list[str]:
    """The modules that a supervisor may need, and that its fork server lacks."""
    code = (
        "import sys, balancer.daemon.preload; before = set(sys.modules)\n"
        f"import balancer.daemon.startup, {', '.join(WITH_A_CLUSTER)}; print(*set(sys.modules) - before)"
    )
    return sorted(name for name in output_of(code).split() if name.startswith("balancer."))


def test_each_module_loads_without_the_installed_files(tmp_path: Path, of_supervisor: list[str]) -> None:
    installation = Installation(tmp_path / "site")
    installation.put("1.0")
    shutil.rmtree(installation.package / "daemon" / "notify" / "__pycache__", ignore_errors=True)  # as after uv
    at_start, at_end = output_of(_SUPERVISOR, *of_supervisor, environ=installation.environ).splitlines()
    assert FEATURES.issubset(of_supervisor)
    assert FEATURES.isdisjoint(at_start.split())
    assert at_end == "{} False"  # the annotations are freed, and no byte code has made the directories again


def test_no_deferred_module_depends_on_the_installation(project: Path, of_supervisor: list[str]) -> None:
    assert [name for name in of_supervisor if ".".join(name.split(".")[:2]) in NOT_IN_SUPERVISORS] == []
    files = {name: project / f"{name.replace('.', '/')}.py" for name in of_supervisor}
    texts = {name: file.read_text(encoding="utf-8") for name, file in files.items() if file.exists()}
    readers = {name for name, text in texts.items() if "__file__" in text or "find_spec" in text}
    assert readers
    assert readers <= set(READ_OTHER_FILES)
