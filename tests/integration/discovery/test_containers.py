"""Routes from the labels of containers, while containers start, stop and become unhealthy, and the API fails."""

import http.client
import json
import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.containers.container_api import ContainerApi
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.origins.address_servers import AddressServers
from tests.support.real_parts import podman
from tests.support.real_parts.podman import Podman

SOON = 30.0
RULE = "traefik.http.routers.shop.rule=Host(`shop.example`)"
SERVICE = "traefik.http.routers.shop.service=shop"
PORT = "traefik.http.services.shop.loadbalancer.server.port="


@pytest.fixture
def port() -> Iterator[int]:
    """The port at which three addresses answer. They stand for applications in three containers."""
    servers = AddressServers("127.0.0.2", "127.0.0.3", "127.0.0.4")
    yield servers.port
    servers.close()


@pytest.fixture
def api(tmp_path: Path) -> Iterator[ContainerApi]:
    found = ContainerApi(tmp_path / "docker.sock")
    yield found
    found.close()


@contextmanager
def balancer(api: ContainerApi, folder: Path, **more: Any) -> Iterator[Daemon]:
    section = {"api": f"unix:{api.path}"}
    file = {"workers": 1, "containers": section, "listeners": {"web": {"bind": "127.0.0.1:0"}}, **more}
    with Daemon(file, folder) as daemon:
        yield daemon


def answer(daemon: Daemon, host: str = "shop.example") -> str:
    """The address of the container that answered, or the status of an error."""
    with closing(http.client.HTTPConnection(*daemon.address("web"), timeout=SOON)) as connection:
        connection.request("GET", "/", headers={"Host": host})
        response = connection.getresponse()
        body = response.read().decode()
        return body if response.status == 200 else str(response.status)


def answers(daemon: Daemon) -> set[str]:
    return {answer(daemon) for _ in range(6)}


def shown(daemon: Daemon) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(get(daemon.admin_address, "/api/v1/containers")[1])
    return found


@pytest.mark.ci
def test_routes_follow_containers_that_start_and_stop_and_change(api: ContainerApi, port: int, tmp_path: Path) -> None:
    labels = (RULE, SERVICE, f"{PORT}{port}")
    api.run("one", *labels, address="127.0.0.2")
    api.run("bad", "traefik.http.routers.bad.rule=PathRegexp(`(`)", "traefik.http.routers.bad.priority=9")
    with balancer(api, tmp_path) as daemon:
        assert answer(daemon) == "127.0.0.2"  # from the first request on
        (problem,) = shown(daemon)["problems"]  # it concerns one router only
        assert problem.startswith("bad: router bad: ")
        assert [event["container"] for event in daemon.events("containers.labels_refused")] == ["bad"]
        assert [router["name"] for router in shown(daemon)["routers"]] == ["shop"]
        api.tell("kill", "one", signal="1")  # SIGHUP does not stop it
        api.run("two", *labels, address="127.0.0.3", health="starting")
        assert wait_until(lambda: len(shown(daemon)["containers"]) == 3, SOON)
        assert answers(daemon) == {"127.0.0.2"}
        api.health("two", "healthy")
        assert wait_until(lambda: answers(daemon) == {"127.0.0.2", "127.0.0.3"}, SOON)
        api.health("two", "unhealthy")
        assert wait_until(lambda: answers(daemon) == {"127.0.0.2"}, SOON)
        api.health("two", "healthy")
        assert wait_until(lambda: answers(daemon) == {"127.0.0.2", "127.0.0.3"}, SOON)
        # The container gets its stop signal, and still finishes its requests.
        api.tell("kill", "one", signal="3")
        assert wait_until(lambda: answers(daemon) == {"127.0.0.3"}, SOON)
        api.state("one", "exited", "die")
        api.run("one", *labels, address="127.0.0.4")  # with another address
        assert wait_until(lambda: answers(daemon) == {"127.0.0.3", "127.0.0.4"}, SOON)
        for name in ("one", "two"):
            api.state(name, "exited", "die")
            api.remove(name)
        assert wait_until(lambda: answer(daemon) == "503", SOON)  # after a wait for the next container
        assert not daemon.events("containers.lost")


@pytest.mark.ci
def test_known_containers_stay_in_use_while_the_api_is_unreachable(
    api: ContainerApi, port: int, tmp_path: Path
) -> None:
    api.run("one", RULE, SERVICE, f"{PORT}{port}", address="127.0.0.2")
    with balancer(api, tmp_path) as daemon:
        assert wait_until(lambda: (daemon.runtime_dir / "containers.json").exists(), SOON)
        api.close()
        assert wait_until(lambda: daemon.events("containers.lost"), SOON)
        assert answer(daemon) == "127.0.0.2"
        assert by_request(daemon).ok
        assert answer(daemon) == "127.0.0.2"
        daemon.stop()
    with balancer(api, tmp_path) as daemon:  # the API still does not answer
        assert answer(daemon) == "127.0.0.2"
        remarks = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["remarks"]
        assert [remark["subject"] for remark in remarks if "does not answer" in remark["text"]] == ["containers"]
        api.containers.clear()
        api.run("new", RULE, SERVICE, f"{PORT}{port}", address="127.0.0.3")
        api.open()
        assert wait_until(lambda: answers(daemon) == {"127.0.0.3"}, SOON)
        assert not shown(daemon)["problem"]


@pytest.mark.ci
def test_reloads_can_add_and_change_and_remove_the_section_for_containers(
    api: ContainerApi, port: int, tmp_path: Path
) -> None:
    api.run("one", RULE, SERVICE, f"{PORT}{port}", address="127.0.0.2")
    file = {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"body": "file"}}],
    }
    with Daemon(file, tmp_path) as daemon:
        assert answer(daemon) == "file"
        section = {"api": f"unix:{api.path}", "before": "all"}
        moved = {**section, "api": f"unix:{tmp_path / 'proxy.sock'}"}  # it does not answer yet
        changes = ({"containers": section}, "127.0.0.2"), ({"containers": moved}, "127.0.0.2"), ({}, "file")
        for change, expected in changes:
            daemon.write({**file, **change})
            assert by_request(daemon).ok
            assert wait_until(lambda expected=expected: answer(daemon) == expected, SOON)


def test_real_containers_can_start_and_stop_without_a_failed_request(tmp_path: Path) -> None:
    labels = (RULE, SERVICE, f"{PORT}{podman.PORT}")
    with Podman() as containers:
        containers.run("one", *labels)
        file = {
            "workers": 1,
            "containers": {"api": f"unix:{containers.socket}"},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
        }
        with Daemon(file, tmp_path) as daemon:
            assert wait_until(lambda: answer(daemon) == "one", SOON)
            containers.run("two", *labels)
            assert wait_until(lambda: answers(daemon) == {"one", "two"}, SOON)
            containers.stop("one")
            assert answers(daemon) == {"two"}


@pytest.mark.full(small="test_real_containers_can_start_and_stop_without_a_failed_request")
def test_scaling_under_load_fails_no_request(tmp_path: Path) -> None:
    """Containers come and go, the API restarts, and the balancer reloads and is upgraded under load."""
    labels = (RULE.replace("shop.example", "test.example"), SERVICE, f"{PORT}{podman.PORT}")
    with Podman() as containers:
        containers.run("c1", *labels)
        file = {
            "workers": 2,
            "containers": {"api": f"unix:{containers.socket}"},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
        }
        with Daemon(file, tmp_path) as daemon:
            assert wait_until(lambda: answer(daemon, "test.example") == "c1", SOON)
            with SteadyLoad(daemon.address("web"), clients=8) as load:
                for number in range(2, 11):
                    new = f"c{number}"
                    containers.run(new, *labels)
                    assert wait_until(lambda new=new: answer(daemon, "test.example") == new, SOON)
                    containers.stop(f"c{number - 1}")
                    if number == 4:
                        assert by_request(daemon).ok
                    elif number == 6:
                        containers.close_api()
                        load.go_on(200)
                        containers.open()
                    elif number == 8:
                        daemon.process.send_signal(signal.SIGUSR2)  # an upgrade
                        assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, SOON * 2)
            assert load.answered > 1000
            assert load.failures == []


def test_a_container_that_stops_during_an_upgrade_gets_no_more_requests(
    api: ContainerApi, port: int, tmp_path: Path
) -> None:
    """Docker reports the stop signal only in an event. In its list, the container is still running until it ends."""
    for name, address in (("one", "127.0.0.2"), ("two", "127.0.0.3")):
        api.run(name, RULE, SERVICE, f"{PORT}{port}", address=address)
    with balancer(api, tmp_path) as daemon:
        assert answers(daemon) == {"127.0.0.2", "127.0.0.3"}
        daemon.process.send_signal(signal.SIGUSR2)
        assert wait_until(lambda: len(daemon.supervisors()) == 2, SOON)
        api.tell("kill", "one", signal="15")
        assert wait_until(lambda: len(daemon.events("daemon.started")) == 2, SOON * 2)
        assert wait_until(lambda: answers(daemon) == {"127.0.0.3"}, SOON)
        assert by_request(daemon).ok
        assert answers(daemon) == {"127.0.0.3"}
