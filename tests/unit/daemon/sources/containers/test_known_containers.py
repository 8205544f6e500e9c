"""How events and lists change the known containers. The answers are from real daemons, but shortened."""

import msgspec
import pytest

from balancer.config.labels.container import Container
from balancer.daemon.sources.containers.api_answers import Event, Inspected, Listed
from balancer.daemon.sources.containers.known_containers import GRACE, KnownContainers

DOCKER = b"""{"Id": "1", "Name": "/web", "Created": "2026",
 "State": {"Status": "running", "Running": true, "StartedAt": "2026-01-01T00:00:01Z"},
 "Config": {"Labels": {"traefik.enable": "true"}, "ExposedPorts": {"8000/tcp": {}, "53/udp": {}},
  "StopSignal": "SIGINT"},
 "HostConfig": {"NetworkMode": "shop_default"},
 "NetworkSettings": {"Ports": {"8000/tcp": [{"HostIp": "0.0.0.0", "HostPort": "32768"}], "53/udp": null},
  "Networks": {"shop_default": {"IPAddress": "172.18.0.2", "GlobalIPv6Address": ""}}}}"""
PODMAN = b"""{"Id": "2", "Name": "/web", "Created": "2026-12-20T18:08:27.905384974Z",
 "State": {"Status": "running", "StartedAt": "2026-12-20T18:08:28.1Z", "Health": {"Status": "", "Log": null}},
 "Config": {"Labels": {"traefik.enable": "true"}, "ExposedPorts": {"8000/tcp": {}}, "StopSignal": "15"},
 "HostConfig": {"NetworkMode": "bridge"},
 "NetworkSettings": {"Ports": {"8000/tcp": null}, "Networks": {"podman": {"IPAddress": "10.88.0.2"}}}}"""
SMALLEST = b'{"Id": "3", "Name": "x", "Config": {"Labels": null}, "NetworkSettings": {"Networks": null, "Ports": null}}'
LABELS = {"traefik.enable": "true"}


def inspected(answer: bytes) -> Container:
    return msgspec.json.decode(answer, type=Inspected).container()


def test_answers_of_docker_and_podman_are_read() -> None:
    docker, podman = inspected(DOCKER), inspected(PODMAN)
    assert (docker.name, docker.state, docker.ports, docker.stop_signal) == ("web", "running", (8000,), "SIGINT")
    assert docker.published == {8000: ("0.0.0.0", 32768)}
    assert docker.networks == {"shop_default": "172.18.0.2"}
    assert (podman.state, podman.ports, podman.stop_signal) == ("running", (8000,), "SIGTERM")
    assert podman.networks == {"podman": "10.88.0.2"}
    assert inspected(SMALLEST).state == "ended"


def test_a_container_can_use_the_network_of_another_container() -> None:
    answer = msgspec.json.decode(DOCKER.replace(b'"shop_default"},', b'"container:2"},'), type=Inspected)
    assert answer.network_owner == "2"
    assert answer.container(msgspec.json.decode(PODMAN, type=Inspected)).networks == {"podman": "10.88.0.2"}


def event(action: str, name: str = "1", kind: str = "container", **attributes: str) -> Event:
    actor = {"ID": name, "Attributes": {**LABELS, **attributes}}
    return msgspec.convert({"Type": kind, "Action": action, "Actor": actor}, Event)


def state(known: KnownContainers, now: float = 0.0) -> dict[str, str]:
    return {one.id: one.state for one in known.in_use(now)}


@pytest.fixture
def known() -> KnownContainers:
    found = KnownContainers()
    found.put(inspected(DOCKER), 0.0)
    found.changed = False
    return found


def test_a_container_counts_as_stopping_from_its_stop_signal_until_its_next_start(known: KnownContainers) -> None:
    assert not known.concerns(event("kill", signal="1"), 0.0, expose_all=False) or state(known) == {"1": "running"}
    assert not known.concerns(event("kill", signal="2"), 0.0, expose_all=False)
    assert (state(known), known.changed) == ({"1": "stopping"}, True)
    known.put(inspected(DOCKER), 0.0)  # the container still runs
    assert state(known) == {"1": "stopping"}
    known.put(msgspec.structs.replace(inspected(DOCKER), started="later"), 0.0)
    assert state(known) == {"1": "running"}


def test_routes_stay_for_a_while_after_their_last_container_has_ended(known: KnownContainers) -> None:
    known.gone("1", 5.0)
    assert state(known, 6.0) == {"1": "ended"}
    assert known.next_end() == 5.0 + GRACE
    assert state(known, 5.0 + GRACE) == {}
    assert known.next_end() is None


def test_a_label_keeps_the_routes_of_a_stopped_container() -> None:
    known = KnownContainers()
    ended = msgspec.structs.replace(inspected(DOCKER), state="ended")
    known.put(ended, 0.0)
    assert state(known) == {}
    kept = msgspec.structs.replace(ended, labels={**LABELS, "traefik.docker.allownonrunning": "true"})
    known.put(kept, 0.0)
    assert state(known, 1e6) == {"1": "ended"}
    known.gone("1", 0.0)
    assert state(known) == {}


def test_only_events_of_exposed_containers_matter(known: KnownContainers) -> None:
    def matters(one: Event, **how: bool) -> bool:
        return known.concerns(one, 0.0, expose_all=how.get("expose_all", False))

    assert matters(event("health_status: unhealthy"))
    assert matters(event("connect", "net", kind="network", container="1"))
    assert matters(event("start", "new"))
    assert not matters(event("exec_start: check"))
    assert not matters(event("die", "unknown"))
    hidden = msgspec.convert({"Type": "container", "Action": "start", "Actor": {"ID": "x", "Attributes": None}}, Event)
    assert not matters(hidden)
    assert matters(hidden, expose_all=True)


def test_listing_the_containers_finds_changes_that_events_did_not_report(known: KnownContainers) -> None:
    def compare(*listed: Listed) -> list[str]:
        return known.compare(listed, 0.0, expose_all=False)

    web = Listed("1", ["/web"], LABELS, "running", "Up 2 minutes")
    assert compare(web) == ["1"]
    assert compare(web) == []
    assert compare(msgspec.structs.replace(web, status="Up 3 minutes")) == []
    assert compare(msgspec.structs.replace(web, status="Up 3 minutes (unhealthy)")) == ["1"]
    assert compare(msgspec.structs.replace(web, state="stopping")) == ["1"]
    assert compare(Listed("2", ["/new"], LABELS, "running"), Listed("3", [], None, "running")) == ["2"]
    assert state(known) == {"1": "ended"}


def test_a_new_daemon_knows_which_containers_are_stopping() -> None:
    """Docker reports stopping containers as running. After its next start, such a container counts as running again."""
    running = Container(id="1", name="web", labels=LABELS, state="running", started="1")
    saved = msgspec.structs.replace(running, state="stopping")
    known = KnownContainers([saved])
    known.put(running, 0.0)
    assert [one.state for one in known.in_use(0.0)] == ["stopping"]
    known.put(msgspec.structs.replace(running, started="2"), 0.0)
    assert [one.state for one in known.in_use(0.0)] == ["running"]
