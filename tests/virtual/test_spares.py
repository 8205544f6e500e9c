"""If no other backend has served a request, the backups of its pool get it, and then the fallback of its route."""

import pytest

from tests.support.virtual.backends import HOLD, RESET, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

REQUESTS = 12  # more than it takes to eject a backend: nothing may change by that
FALLBACK = "fallback: sorry"


@pytest.mark.parametrize(("method", "body"), [("GET", b""), ("POST", b"abc")])
@pytest.mark.parametrize(
    ("size", "backup", "spare"), [(3, True, "c"), (2, True, "b"), (2, False, "sorry"), (3, True, "sorry")]
)
def test_a_spare_serves_all_requests_while_no_other_backend_is_reachable(
    virtual: VirtualDaemon, *, size: int, backup: bool, spare: str, method: str, body: bytes
) -> None:
    site = Site(virtual, size, route=FALLBACK if spare == "sorry" else "", backup=backup)
    for backend in site.backends:
        if site.name(backend) != spare:
            backend.crash()
    calls = virtual.traffic(REQUESTS, 1, method=method, body=body)
    assert {call.wait().body.decode() for call in calls} == {spare}


@pytest.mark.parametrize("spare", ["b", "sorry"])
def test_a_failed_request_goes_to_a_spare_only_if_it_may_be_repeated(virtual: VirtualDaemon, spare: str) -> None:
    site = Site(virtual, 2 if spare == "b" else 1, "outlier_detection: off", route=FALLBACK, backup=spare == "b")
    site.backends[0].reply = RESET
    assert site.answers(REQUESTS, "/") == {spare: REQUESTS}
    assert site.ask("/post", method="POST", body=b"abc") == "502"
    assert [each for each in virtual.backends() if "/post" in each.targets] == site.backends[:1]


def test_without_a_spare_requests_to_unreachable_backends_fail(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2)
    for backend in site.backends:
        backend.crash()
    assert site.answers(REQUESTS) == {"502": REQUESTS}


def test_spares_get_nothing_while_others_serve(virtual: VirtualDaemon) -> None:
    assert Site(virtual, 2, route=FALLBACK, backup=True).answers(REQUESTS) == {"a": REQUESTS}


def test_a_503_from_a_fallback_reaches_the_client_and_does_not_count_as_a_failure(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route=FALLBACK)
    site.backends[0].crash()
    site.sorry.reply = Reply(503, b"back soon")
    answers = [virtual.ask(site.new_page()) for _ in range(REQUESTS)]
    assert {(answer.status, answer.body) for answer in answers} == {(503, b"back soon")}
    assert len(site.sorry.requests) == REQUESTS
    assert virtual.metric("balancer_ejections_detected_total", pool="sorry") == 0


def test_the_fallback_serves_if_the_pool_has_no_backend(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, route=FALLBACK, each="weight: 0")
    site.sorry.reply = HOLD
    virtual.begin(method="POST", body=b"abc")
    served = site.sorry.take()
    assert (served.asked.field("host"), served.body()) == ("sorry.test", b"abc")
    served.answer()
    virtual.logged(pool="sorry", route="all", status=200)


def test_a_pool_without_backends_answers_503_with_the_reason(virtual: VirtualDaemon) -> None:
    virtual.start("""
        routes: [{name: lost, match: {path: /lost}, pool: app, fallback: empty}, {name: all, pool: app}]
        pools: {app: {backends: [{address: 10.0.0.1:80, weight: 0}]}, empty: {backends: []}}
    """)
    for target in ("/", "/lost"):
        answer = virtual.ask(target)
        assert (answer.status, answer.field("retry-after")) == (503, "1")
        virtual.logged(target=target, reason="pool_empty", status=503)
