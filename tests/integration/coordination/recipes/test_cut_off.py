"""Leaders with real libraries are cut off from the cluster. None works beside its successor."""

import asyncio
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from balancer.client import Coordination
from tests.integration.coordination.recipes.deployment import PATIENCE, Deployment
from tests.integration.coordination.recipes.history import records
from tests.support.cluster.coordination_own import Own
from tests.support.network.cables import Cable
from tests.support.network.ports import free_ports
from tests.support.real_parts.postgres import Postgres
from tests.support.real_parts.programs import RECIPES_PYTHON

pytestmark = pytest.mark.real_part("postgres")

LEADERS = (
    "django_orm",
    "sqlalchemy_jobs",
    "redis_queue",
    "tenacity_retries",
    "tenacity_asyncio",
    "apscheduler_jobs",
    "fastapi_lifespan",
)


@pytest.fixture(scope="module")
def variables(environ: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with Own(tmp_path_factory.mktemp("cluster")) as cluster, Postgres() as database:
        yield environ | {"BALANCER_ENDPOINTS": cluster.urls[0], "DATABASE": f"127.0.0.1:{database.port}"}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    shutil.copytree(Path(__file__).with_name("cut_off"), tmp_path / "cut_off")
    return tmp_path


@pytest.mark.real_part("redis-server")
def test_a_former_leader_does_nothing_beside_its_successor(folder: Path, variables: dict[str, str]) -> None:
    async def succeed(client: Coordination, name: str) -> float:
        async with client.election(name):
            return time.monotonic()

    async def scenario(stack: ExitStack) -> None:
        url = variables["BALANCER_ENDPOINTS"]
        cable = await Cable.to(url.removeprefix("http://"))
        (port,) = free_ports(1)
        shop = Deployment(stack, folder, variables | {"BALANCER_ENDPOINTS": cable.address, "REDIS_PORT": str(port)})
        shop.serve("redis", f"redis-server --bind 127.0.0.1 --port {port}")
        shop.until(lambda: "Ready to accept" in shop.log("redis"), "Redis does not start")
        for name in LEADERS:
            shop.serve(name, f"python -m cut_off.{name}")
            await asyncio.to_thread(shop.until, (folder / f"{name}.work").exists, f"{name} does not lead")
        warned = [name for name in LEADERS if "may not interrupt" in shop.log(name)]
        cable.hold()
        async with Coordination(url, timeout=PATIENCE) as client:
            successions = await asyncio.gather(*(succeed(client, name) for name in LEADERS))
        await cable.close()
        for name, succession in zip(LEADERS, successions, strict=True):
            shop.until((folder / f"{name}.stopped").exists, f"{name} does not stop")
            assert max(records(folder / f"{name}.work", float)) < succession, name
        assert warned == ["fastapi_lifespan"]
        assert "ended with OperationalError" in shop.log("sqlalchemy_jobs")

    with ExitStack() as stack:
        asyncio.run(scenario(stack))


@pytest.mark.timeout(900)
@pytest.mark.parametrize("losses", [20, pytest.param(500, marks=pytest.mark.full)])
def test_losses_break_no_connection_and_split_no_job(folder: Path, variables: dict[str, str], losses: int) -> None:
    command = [RECIPES_PYTHON, "-m", "cut_off.busy_django", str(losses)]
    result = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
    assert (result.returncode, result.stdout, result.stderr) == (0, f"{losses} 0\n", "")
