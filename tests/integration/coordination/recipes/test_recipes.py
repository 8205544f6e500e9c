"""The recipes of docs/how-to/python-locks.md work as printed, with real programs and only the client installed."""

import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import pytest

from balancer.client import blocking
from tests.integration.coordination.recipes.deployment import GUNICORNS, PATIENCE, Deployment
from tests.integration.coordination.recipes.faults import Faults
from tests.integration.coordination.recipes.history import (
    Sample,
    holders_together,
    lock_violations,
    lost_writes,
    sharing_violations,
)
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.real_parts.programs import RECIPES_PYTHON
from tests.support.running.tiers import scaled

type Round = Sequence[Callable[[Faults], None]]
"""Faults that follow each other without time to recover."""

SHORT_ROUND: Round = (Faults.kill_leader, Faults.reload_gunicorns, Faults.kill_holders, Faults.outage)
OTHER_FAULTS = (
    Faults.pause_leader,
    Faults.pause_holders,
    Faults.work_beyond_ttl,
    Faults.kill_scheduler,
    Faults.stop_scheduler,
)


@pytest.fixture
def folder(project: Path, tmp_path: Path) -> Path:
    """The application, with each block of the page that begins with a file's name."""
    folder = tmp_path / "application"
    shutil.copytree(Path(__file__).with_name("shop"), folder / "shop")
    page = (project / "docs/how-to/python-locks.md").read_text(encoding="utf-8")
    for name, text in re.findall(r"^```\w+\n# (\S+)\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        (folder / name).write_text(text, encoding="utf-8")
    return folder


def values_of(client: blocking.Coordination, key: str) -> list[int]:
    """Return all values that a key has had."""
    last = client.get(key)
    with client.watch(key, start_revision=last.create_revision) as watch:
        return [int(watch.next(PATIENCE).kv.value) for _ in range(last.version)]


def play(rounds: Sequence[Round], cluster: Own | Etcd, folder: Path, environ: dict[str, str]) -> None:
    with cluster, blocking.Coordination(cluster.urls, timeout=PATIENCE) as client:
        with ExitStack() as stack:
            shop = Deployment(stack, folder, environ | {"BALANCER_ENDPOINTS": ",".join(cluster.urls)})
            shop.start()
            faults = Faults(shop, cluster, client)
            faults.await_recovery()
            for steps in rounds:
                for fault in steps:
                    fault(faults)
                faults.await_recovery()
        position = client.get("export-position")
        progress = values_of(client, "catalog-progress")
    with closing(sqlite3.connect(folder / "shop.db")) as database:
        (balance,) = database.execute("SELECT balance FROM shop_account").fetchone()
    balances = [value for name in GUNICORNS for value in shop.confirmed(name)]
    assert lost_writes(balances, balance) == []
    assert position is not None
    assert lost_writes(shop.confirmed("celery"), int(position.value)) == []
    for lock in ("django", "celery", "scheduler", "writer"):
        assert list(lock_violations(shop.samples(lock))) == [], lock
    assert sharing_violations(shop.samples("reader"), shop.samples("writer")) == []
    assert max(map(len, holders_together(shop.samples("semaphore")))) == 3
    assert len(progress) > 3
    assert progress == sorted(set(progress))


@pytest.mark.real_part("redis-server")
def test_the_recipes_survive_faults(folder: Path, environ: dict[str, str], tmp_path: Path) -> None:
    play([SHORT_ROUND], Own(tmp_path, 3), folder, environ)


@pytest.mark.full(small="test_the_recipes_survive_faults")
@pytest.mark.real_part("redis-server")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", [Own, Etcd])
def test_the_recipes_survive_many_faults(
    folder: Path, environ: dict[str, str], tmp_path: Path, kind: type[Own | Etcd]
) -> None:
    rounds = scaled(1) * [SHORT_ROUND, *([fault] for fault in (*SHORT_ROUND, *OTHER_FAULTS))]
    Random(1).shuffle(rounds)
    play(rounds, kind(tmp_path, 3), folder, environ)


def test_a_job_may_raise_and_a_long_one_is_saved_after_sigterm(
    folder: Path, environ: dict[str, str], tmp_path: Path
) -> None:
    programs = {
        "jobs": "python -m shop.leader",
        "scheduler": "uvicorn shop.api:app --host 127.0.0.1 --port 0",
        "report": "python -m shop.reporter",
    }
    with (
        Own(tmp_path) as cluster,
        blocking.Coordination(cluster.urls, timeout=PATIENCE) as client,
        ExitStack() as stack,
    ):
        shop = Deployment(
            stack, folder, environ | {"BALANCER_ENDPOINTS": cluster.urls[0], "SHOP_ADDRESS": "127.0.0.1:1"}
        )
        for lock, command in programs.items():
            shop.serve(lock, command)
        for lock in programs:
            shop.order(lock, "raise")
        shop.serve("candidate", programs["jobs"])
        shop.until(lambda: client.get_prefix("jobs/").count == 2, "the candidate does not wait")
        shop.servers["candidate"].terminate()
        assert shop.servers["candidate"].wait(PATIENCE) == 0
        for lock in programs:
            shop.order(lock, "overrun")
            shop.servers[lock].terminate()
        for lock in programs:
            shop.servers[lock].wait(PATIENCE)
            assert int(client.get(f"{lock}-position").value) >= 1_000_000, shop.log(lock)  # a guarded write
            assert not client.lock(lock).locked()
            assert "the database is down" in shop.log(lock)


def test_a_lifespan_hands_over_the_lock_of_its_task(folder: Path, environ: dict[str, str], url: str) -> None:
    with blocking.Coordination(url, timeout=PATIENCE) as client, ExitStack() as stack:
        shop = Deployment(stack, folder, environ | {"BALANCER_ENDPOINTS": url})
        shop.serve("uvicorn", "uvicorn shop.lifespan:app --host 127.0.0.1 --port 0")
        shop.until(lambda: (folder / "primary").exists() and "running on" in shop.log("uvicorn"), "it has no lock")
        shop.servers["uvicorn"].terminate()
        shop.servers["uvicorn"].wait(PATIENCE)
        assert not client.lock("primary").locked()


def test_the_checks_find_a_wrong_history() -> None:
    def violations(*holds: tuple[int, str]) -> list[str]:
        return list(lock_violations([Sample(time, True, *hold, 0) for time, hold in enumerate(holds)]))

    assert violations((1, "a"), (1, "b")) == ["token 1 was given twice"]
    assert violations((1, "a"), (2, "b"), (1, "a")) == ["1 was still held after 2"]
    assert lost_writes([1, 2, 2, 3], stored=2) == [2, 3]
    reader = [Sample(time, True, 1, "a", 0) for time in (1, 3)]
    assert sharing_violations(reader, [Sample(2, True, 2, "b", 0)]) == [{1, 2}]


def test_three_machines_run_the_cron_job_once(folder: Path, environ: dict[str, str], url: str) -> None:
    setting, entry = (folder / "crontab").read_text().splitlines()
    variables = environ | {setting.partition("=")[0]: url}
    command = entry.split(maxsplit=5)[5]
    (folder / "nightly.sh").write_text("echo ran >> runs\n")
    (folder / "nightly.sh").chmod(0o755)
    machines = [subprocess.Popen(command, shell=True, cwd=folder, env=variables) for _ in range(3)]
    assert [machine.wait(PATIENCE) for machine in machines] == [0, 0, 0]
    assert (folder / "runs").read_text() == "ran\n"


def test_the_celery_task_is_retried_until_it_succeeds(folder: Path, environ: dict[str, str], url: str) -> None:
    """`apply` has the retry rules of a worker, without their pauses. By default, Celery gives up after three."""
    program = (
        "from shop import tasks\n"
        "def export_orders(position, grant):\n"
        "    if tasks.export.request.retries < 10:\n"
        "        tasks.client.delete(grant.key)\n"
        "    return tasks.export.request.retries\n"
        "tasks.export_orders = export_orders\n"
        "assert tasks.export.apply().get() == 10"
    )
    subprocess.run([RECIPES_PYTHON, "-c", program], cwd=folder, env=environ | {"BALANCER_ENDPOINTS": url}, check=True)


def test_the_readers_own_test_passes(folder: Path, environ: dict[str, str]) -> None:
    subprocess.run(["sh", "test.sh"], cwd=folder, env=environ, check=True)


def test_the_hub_of_gevent_exists_before_a_thread_starts(folder: Path, environ: dict[str, str]) -> None:
    program = (
        "import gevent.monkey; gevent.monkey.patch_all()\n"
        "from balancer_client.threads import start_thread\n"
        "start_thread(lambda: None)\n"
        "assert gevent.hub._get_hub() is not None"
    )
    subprocess.run([RECIPES_PYTHON, "-c", program], cwd=folder, env=environ, check=True)


def test_under_gevent_a_loss_hits_only_its_greenlet(folder: Path, environ: dict[str, str], url: str) -> None:
    program = [RECIPES_PYTHON, "-m", "shop.greenlets"]
    subprocess.run(program, cwd=folder, env=environ | {"BALANCER_ENDPOINTS": url}, check=True, timeout=PATIENCE)


def test_mypy_accepts_the_recipes(folder: Path, environ: dict[str, str]) -> None:
    mypy = [sys.executable, "-m", "mypy", "--strict", "--python-executable", RECIPES_PYTHON]
    subprocess.run(
        [
            *mypy,
            "shop/views.py",
            "shop/api.py",
            "shop/catalog.py",
            "shop/leader.py",
            "shop/background.py",
            "test_export.py",
        ],
        cwd=folder,
        env=environ,
        check=True,
    )
