"""The recipe for a new strategy in docs/internals/extending.md works, in a copy of the package."""

import re
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import configuration, get
from tests.support.daemons.recipes import install, recipe, run
from tests.support.origins.address_servers import AddressServers

pytestmark = pytest.mark.ci

PROJECT = Path(__file__).resolve().parents[3]
RECIPE = recipe("Add a strategy", {"lowest": "sample", "Lowest": "Sample"})
HOSTS = ("127.0.0.1", "127.0.0.2")


def with_sample(port: int, weight: int = 1) -> dict[str, Any]:
    backends = [{"address": f"{host}:{port}", "weight": each} for host, each in zip(HOSTS, (weight, 1), strict=True)]
    return configuration(workers=1, pools={"origins": {"strategy": "sample", "backends": backends}})


@pytest.fixture(scope="module")
def copy(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    copy = install(tmp_path_factory.mktemp("copy"), RECIPE)
    (copy.folder / "sample.yaml").write_text(yaml.safe_dump(with_sample(9001)))
    (copy.folder / "weights.yaml").write_text(yaml.safe_dump(with_sample(9001, weight=2)))
    return copy


def test_the_strategy_keeps_the_contract(copy: Installation) -> None:
    tests = ("tests/unit/balancing/strategies/test_strategy_contract.py", "tests/unit/balancing/test_pool.py")
    for name in (*tests, "tests/support/samples/backends.py"):
        (copy.folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(PROJECT / name, copy.folder / name)
    assert " passed" in run(copy, "-m", "pytest", "--disable-plugin-autoload", "-k", "sample", *tests)


def test_check_knows_the_strategy_and_refuses_its_weights(copy: Installation) -> None:
    assert "the strategy sample ignores all weights" in run(copy, "-m", "balancer", "check", "weights.yaml", status=1)


def test_explain_shows_the_description(copy: Installation) -> None:
    output = run(copy, "-m", "balancer", "explain", "GET", "http://example.com/", "--file", "sample.yaml")
    assert "sample: the sample name with room" in output


def test_simulate_uses_the_strategy(copy: Installation) -> None:
    load = {"duration": "2s", "rate": 100, "backends": [{"name": "app", "count": 2, "time": "10ms"}]}
    (copy.folder / "load.yaml").write_text(yaml.safe_dump(load))
    output = run(copy, "-m", "balancer", "simulate", "load.yaml", "--strategy", "sample")
    assert re.search(r"app-1\W+100(\.0)? ?%", output), output


def test_the_daemon_uses_the_strategy(copy: Installation, tmp_path: Path) -> None:
    with (
        closing(AddressServers(*HOSTS)) as servers,
        Daemon(with_sample(servers.port), tmp_path, environ=copy.environ, current_folder=copy.folder) as daemon,
    ):
        assert {get(daemon.address("web"), "/") for _ in range(10)} == {(200, HOSTS[0].encode())}


@pytest.mark.parametrize("forgotten", ["balancer/balancing/pool.py", "balancer/config/model/pools.py"])
def test_a_forgotten_step_fails_with_the_file_to_change(tmp_path: Path, forgotten: str) -> None:
    copy = install(tmp_path, {path: block for path, block in RECIPE.items() if path != forgotten})
    message = run(copy, "-c", "import balancer.balancing.pool", status=1).splitlines()[-1]
    assert message.startswith("TypeError: the strategy sample ")
    assert message.endswith(forgotten)
