"""An error in any long-lived task of a daemon with all parts: traffic goes on, the problem shows, the work resumes."""

import asyncio
import json
import os
import signal
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.containers.container_api import ContainerApi
from tests.support.containers.kubernetes_api import ScriptedApi, pod, scripted_api, slice_of
from tests.support.daemons.daemon import Daemon, is_alive, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, get, metric, problems_of
from tests.support.daemons.task_faults import Tasks, program
from tests.support.network.ports import free_ports

# After an error in these, the process cannot know its state, so it is replaced.
VITAL_TO_SUPERVISOR = ["Components.run", "Workers._keep", "_serve"]
VITAL_TO_WORKER = ["Worker._run_commands", "_run"]
NOWHERE = "127.0.0.1:1"


def all_parts(folder: Path, origins: list[int], containers: ContainerApi, kubernetes: ScriptedApi) -> dict[str, Any]:
    (folder / "rules.py").write_text("def allow(request):\n    return None\n")
    (folder / "bans").write_text("192.0.2.1\n")
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    member = {"name": "one", "members": {"one": peer}, "client": client, "data_dir": "data"}
    acme = {"agree_to_terms": True, "authority": f"https://{NOWHERE}/", "hosts": "site.test", "storage": "acme"}
    file = configuration(
        workers=1,
        ports=origins,
        watch=True,
        log={"access": "access.log"},
        containers={"api": f"unix:{containers.path}"},
        coordination={"embedded": member},
    )
    file["listeners"]["https"] = {"bind": "127.0.0.1:0", "tls": {"acme": acme}}
    file["pools"]["origins"]["health_check"] = "/"
    file["pools"] |= {
        "pods": {"backends_from": {"kubernetes": {"service": "shop", "kubeconfig": str(kubernetes.kubeconfig)}}},
        "registered": {"backends_from": {"prefix": "/services/shop/"}},
        "named": {"backends": [f"localhost:{origins[0]}"]},
    }
    routes = {
        "function": {"pool": "origins", "python": "rules.py:allow"},
        "banned": {"pool": "named", "deny": [{"file": "bans"}]},
        "login": {"pool": "pods", "jwt": {"issuer": f"https://{NOWHERE}", "audience": "shop"}},
        "cached": {"pool": "registered", "cache": "on"},
        "late": {"files": "late"},
    }
    file["routes"][:0] = [{"name": name, "match": {"path": f"/{name}"}, **keys} for name, keys in routes.items()]
    return file


def long_lived(tasks: Tasks, load: SteadyLoad) -> list[str]:
    before = tasks.living()
    load.go_on(30)
    return sorted(name for name, _ in before.items() & tasks.living().items())


def assert_task_restarts(daemon: Daemon, tasks: Tasks, name: str) -> None:
    assert wait_until(lambda: name in tasks.living(), PATIENCE), f"{name} has ended with another task"
    number = tasks.living()[name]
    failures = metric(daemon, "balancer_task_failures_total")
    tasks.raise_in(name)
    assert wait_until(lambda: tasks.living().get(name, number) != number, PATIENCE), f"{name} stays dead"
    assert wait_until(lambda: metric(daemon, "balancer_task_failures_total") > failures, PATIENCE), name
    event = daemon.events("task.failed")[-1]
    assert "InjectedError" in event["exception"]
    assert any(event["task"] in text for text in problems_of(daemon, "task_failed")), name


def assert_work_goes_on(daemon: Daemon, file: dict[str, Any], containers: ContainerApi, origin: int) -> None:
    def states() -> dict[str, str]:
        pools = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
        return {pool["name"]: ",".join(each["state"] for each in pool["backends"]) for pool in pools}

    web = daemon.address("web")
    os.kill(daemon.events("function.started")[-1]["pid"], signal.SIGKILL)
    (daemon.folder / "bans").write_text("127.0.0.1\n")
    (daemon.folder / "access.log").unlink()
    (daemon.folder / "late").mkdir()
    containers.run("new", "traefik.http.routers.new.rule=Host(`new.test`)", port=origin)
    assert wait_until(lambda: get(web, "/function")[0] == 200, PATIENCE)
    assert wait_until(lambda: get(web, "/banned")[0] == 403, PATIENCE)
    assert wait_until((daemon.folder / "access.log").exists, PATIENCE)
    assert wait_until(lambda: any(name.startswith("new") for name in states()), PATIENCE)
    assert wait_until(lambda: states()["pods"], PATIENCE), daemon.stderr
    assert wait_until(lambda: not problems_of(daemon, "part_missing", "cut_off"), PATIENCE)
    file["pools"]["origins"]["backends"].append(NOWHERE)
    daemon.write(file)
    assert wait_until(lambda: states()["origins"] == "up,up,unhealthy", PATIENCE)


def raise_everywhere(folder: Path, origins: list[int], containers: ContainerApi, kubernetes: ScriptedApi) -> None:
    file = all_parts(folder, origins, containers, kubernetes)
    with Daemon(file, folder, program=program(folder)) as daemon:
        daemon.expects_internal_errors = True
        processes = {daemon.pid: VITAL_TO_SUPERVISOR, daemon.workers()[0]: VITAL_TO_WORKER}
        assert wait_until(lambda: "Grant._watch" in Tasks(daemon.pid).living() and kubernetes.watches, PATIENCE)
        assert wait_until(lambda: daemon.events("certificate.order_failed"), PATIENCE)
        kubernetes.slices = [slice_of(pod("a", "192.0.2.1"))]  # only a new list shows it
        with SteadyLoad(daemon.address("web"), clients=1, target="/?size=10", pause=0.1) as load:
            for pid, vital in processes.items():
                names = long_lived(Tasks(pid), load)
                print(len(names), names)
                assert set(vital) < set(names)
                for name in names:
                    if name not in vital:
                        assert_task_restarts(daemon, Tasks(pid), name)
            assert_work_goes_on(daemon, file, containers, origins[0])
        assert load.failures == []
        assert daemon.events("certificate.orders_interrupted")
        assert all(map(is_alive, processes))
        assert daemon.stop() == 0


@pytest.mark.timeout(400)
async def test_each_task_starts_again(tmp_path: Path, origins: list[int]) -> None:
    async with scripted_api(tmp_path) as kubernetes:
        with closing(ContainerApi(tmp_path / "docker.sock")) as containers:
            await asyncio.to_thread(raise_everywhere, tmp_path, origins, containers, kubernetes)


def test_an_error_in_a_vital_task_replaces_its_process(tmp_path: Path, origins: list[int]) -> None:
    with Daemon(configuration(workers=1, ports=origins), tmp_path, program=program(tmp_path)) as daemon:
        daemon.expects_internal_errors = True
        Tasks(daemon.workers()[0]).break_channel()
        assert wait_until(lambda: daemon.events("worker.ended", signal=signal.SIGKILL), PATIENCE)
        assert get(daemon.address("web"), "/?size=10")[0] == 200
        for name in VITAL_TO_WORKER:
            worker = daemon.workers()[0]
            Tasks(worker).raise_in(name)
            assert wait_until(lambda worker=worker: daemon.events("worker.ended", pid=worker), PATIENCE)
            assert get(daemon.address("web"), "/?size=10")[0] == 200
            assert problems_of(daemon, "worker_failed")
        with SteadyLoad(daemon.address("web"), clients=1, target="/?size=10", new=True) as load:
            for number, name in enumerate(VITAL_TO_SUPERVISOR, start=1):
                Tasks(daemon.pid).raise_in(name)
                assert wait_until(lambda n=number: daemon.events("daemon.supervisor_replaced", number=n), PATIENCE)
                assert "InjectedError" in daemon.events("daemon.crashed")[number - 1]["exception"]
                assert problems_of(daemon, "daemon_crashed")
        assert load.failures == []
