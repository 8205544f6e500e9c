"""Which entries of EndpointSlices become backends."""

import msgspec
import pytest

from balancer.config.model import Backend, KubernetesService
from balancer.daemon.sources.kubernetes.slices import Selection, Slice, select, why_empty
from tests.support.containers.kubernetes_api import Json, pod, slice_of

A, B = pod("a", "10.0.0.1"), pod("b", "10.0.0.2")
TWO_PORTS = [{"name": "http", "port": 8080}, {"name": "metrics", "port": 9090}]


def selected(*slices: Json, port: str | int | None = None) -> Selection:
    return select(msgspec.convert(slices, list[Slice]), KubernetesService(service="shop", port=port))


@pytest.mark.parametrize(
    ("ready", "serving", "terminating", "used_as_terminating"),
    [
        (False, False, False, []),
        (True, True, False, [False]),
        (False, True, True, [True]),
        (False, False, True, []),
        (None, None, None, [False]),
        (False, None, None, []),
        # With publishNotReadyAddresses, each pod is ready.
        (True, False, False, [False]),
        (True, True, True, [True]),
        (True, False, True, []),
    ],
)
def test_conditions(
    ready: bool | None, serving: bool | None, terminating: bool | None, used_as_terminating: list[bool]
) -> None:
    found = selected(slice_of(pod("a", "10.0.0.1", ready=ready, serving=serving, terminating=terminating)))
    assert [backend.terminating for backend in found.backends] == used_as_terminating


def test_fields_may_be_null() -> None:
    assert selected(slice_of(ports=None)) == Selection(())
    bare = {"addresses": ["fd00::1", "fd00::2"], "conditions": None, "targetRef": None}
    found = selected(slice_of(bare, {"addresses": None}, ports=[{"name": None, "port": None}]), port=80)
    assert found == Selection((Backend(name="[fd00::1]:80", host="fd00::1", port=80),))


def test_each_pod_and_each_address_counts_once() -> None:
    old = slice_of(pod("0", "10.0.0.2", terminating=True), pod("a", "10.0.0.9", terminating=True), A)
    ipv6 = slice_of(pod("a", "fd00::1"), pod("c", "fd00::3"))
    found = selected(ipv6, old, slice_of(B, A))
    assert [(one.name, one.host) for one in found.backends] == [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "fd00::3")]
    assert found == selected(slice_of(A, B), old, ipv6)


@pytest.mark.parametrize(
    "address",
    [
        *("127.0.0.1", "127.9.9.9", "0.0.0.0", "169.254.1.1", "224.0.0.1", "255.255.255.255", "127.1", "0177.0.0.1"),
        *("::1", "::", "::ffff:127.0.0.1", "::ffff:a00:1", "::127.0.0.1", "fe80::1", "fd00::1%lo", "ff02::1"),
        *("localhost", "shop.example.com", "2130706433", "unix:/run/x", "/run/x", "srv:x", "", "10.0.0.1\n"),
    ],
)
def test_an_address_that_no_pod_can_have_is_left_out(address: str) -> None:
    found = selected(slice_of(pod("x", address), A))
    assert ([one.name for one in found.backends], found.refused) == (["a"], 1)
    assert repr(address) in found.problem


@pytest.mark.parametrize("name", ["a\nb", "{client}", "a" * 200])
def test_the_address_replaces_a_name_that_is_unfit_for_logs(name: str) -> None:
    assert selected(slice_of(pod(name, "10.0.0.1"))).backends[0].name == "10.0.0.1:8080"


def test_each_slice_has_its_own_number_for_a_port() -> None:
    slices = slice_of(A, ports=TWO_PORTS), slice_of(B, ports=[{"name": "http", "port": 81}])
    assert [one.port for one in selected(*slices, port="http").backends] == [8080, 81]
    assert selected(*slices, port=9090) == Selection((Backend(name="a", host="10.0.0.1", port=9090),))


@pytest.mark.parametrize(
    ("ipv4", "hosts"),
    [([pod("a", "10.0.0.1", terminating=True)], ["10.0.0.1"]), ([pod("a", "10.0.0.1", ready=False)], []), ([], [])],
)
def test_a_pod_does_not_switch_to_ipv6_while_that_slice_is_late(ipv4: list[Json], hosts: list[str]) -> None:
    slices = msgspec.convert([slice_of(*ipv4, addressType="IPv4"), slice_of(pod("a", "fd00::1"))], list[Slice])
    source, last = KubernetesService(service="shop"), selected(slice_of(A)).backends
    assert [one.host for one in select(slices, source, last).backends] == hosts
    assert [one.host for one in select(slices[1:], source, last).backends] == ["fd00::1"]


@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
def test_a_pod_without_the_port_gets_no_other_one(protocol: str) -> None:
    other = {"name": "stats", "port": 8125, "protocol": protocol}
    slices = msgspec.convert([slice_of(A, ports=[TWO_PORTS[0], other]), slice_of(B, ports=[other])], list[Slice])
    last = selected(slice_of(A)).backends
    assert select(slices, KubernetesService(service="shop"), last).backends == last


def test_only_ports_with_the_protocol_of_the_pool_count() -> None:
    udp = {"name": "dns", "port": 53, "protocol": "UDP"}
    assert selected(slice_of(A, ports=[udp]), port=53) == Selection((), problem="has no port with the protocol TCP")
    slices = msgspec.convert([slice_of(A, ports=[*TWO_PORTS, udp])], list[Slice])
    assert select(slices, KubernetesService(service="shop", protocols=("UDP",))).backends[0].port == 53


def test_a_service_without_pods_points_to_its_selector() -> None:
    assert "selector" in why_empty([msgspec.convert(slice_of(), Slice)])


def test_a_problem_says_which_ports_there_are() -> None:
    for port in (None, 80, "web"):
        assert selected(slice_of(A, ports=TWO_PORTS), port=port).problem.endswith("http (8080), metrics (9090)")
    assert selected(slice_of(A, ports=None)).problem.startswith("has no ports")
    assert selected().problem.startswith("does not exist")
