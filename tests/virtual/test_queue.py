"""The queue of a pool and the rests of backends, with four workers."""

import pytest

from tests.support.clients.frame_client import FrameClient, reset
from tests.support.daemons.scripted import Message, request
from tests.support.virtual.backends import HOLD, Backend, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon

QUEUE_TIMEOUT = 5
APART = 0.011  # the order between workers is only promised for requests that arrive more than 10 ms apart


def occupied(virtual: VirtualDaemon, keys: str = "", listener: str = "web") -> Backend:
    """Start a pool with one place, which the request `/first` takes."""
    virtual.start(f"""
        workers: 4
        listeners: {{web: {{bind: 127.0.0.1:8080, http2: true}}, tcp: {{bind: 127.0.0.1:8081, tcp: app}}}}
        routes:
          - {{name: all, pool: app, priority: "{{header.X-Priority}}", access_log: {{fields: [all, queue_ms]}}}}
        pools:
          app: {{backends: [{{address: 10.0.0.1:80, max_connections: 1}}], {keys}}}
    """)
    [backend] = virtual.backends()
    backend.reply = HOLD
    virtual.begin("/first", listener=listener)
    return backend


def serve(backend: Backend, count: int) -> list[str]:
    """Answer the next requests. Return their names."""
    names = []
    for _ in range(count):
        served = backend.take()
        assert not backend.held, "the backend has only one place"
        names.append(served.asked.target[1:])
        served.answer()
    return names


def test_requests_are_served_in_the_order_of_their_arrival_over_all_workers(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual)
    workers = "3012200331131020"
    for number, worker in enumerate(workers):
        virtual.begin(f"/{number}", worker=int(worker))
        virtual.advance(APART)
    assert serve(backend, 1 + len(workers)) == ["first", *map(str, range(len(workers)))]


def test_a_request_without_a_turn_gets_503_after_the_queue_timeout(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual)
    early = virtual.begin("/early")
    virtual.advance(1)
    late = virtual.begin("/late")
    assert (early.wait().status, early.seconds) == (503, on_time(QUEUE_TIMEOUT))
    assert virtual.logged(target="/early")["reason"] == "queue_timeout"
    assert serve(backend, 2) == ["first", "late"]
    assert late.status == 200


def test_twenty_other_clients_overtake_a_client_that_has_many_queued_requests(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual, 'fair_by: "{header.X-Key}"')
    for _ in range(100):
        virtual.begin("/greedy", "X-Key: greedy")
    virtual.advance(APART)
    for number in range(20):
        virtual.begin("/modest", f"X-Key: {number}")
    assert serve(backend, 22).count("modest") == 20


def test_a_request_can_set_its_priority_within_bounds(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual)
    values = ["-99", "-9", "-1", "urgent", "1e3", "0", "1", "9", "999"]
    for value in values:
        virtual.begin(f"/{value}", f"X-Priority: {value}")
        virtual.advance(APART)
    assert serve(backend, 10) == ["first", "9", "999", "1", "urgent", "1e3", "0", "-1", "-99", "-9"]


def test_a_full_queue_refuses_requests_of_the_client_that_has_queued_the_most(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual, 'fair_by: "{header.X-Key}", queue_max: 3')
    greedy = [virtual.begin("/greedy", "X-Key: greedy", worker=1) for _ in range(4)]
    modest = virtual.begin("/modest", "X-Key: modest", worker=1)
    virtual.advance(0.1)
    assert [call.status for call in greedy] == [0, 0, 503, 503]
    assert all(call.wait().field("retry-after").isdigit() for call in greedy[2:])
    assert serve(backend, 4) == ["first", "greedy", "modest", "greedy"]
    assert modest.status == 200


def test_queued_requests_of_disconnected_clients_reach_no_backend(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual)
    leaves, http2 = virtual.begin("/left"), FrameClient(virtual.connect())
    http2.send(http2.request(1, "/left"))
    virtual.begin("/stays")
    leaves.leave()
    http2.send(reset(1))
    assert len(virtual.log(reason="client_gone_in_queue")) == 2
    assert virtual.metric("balancer_terminations_total", reason="client_gone_in_queue") == 2
    assert serve(backend, 2) == ["first", "stays"]


def test_a_request_that_has_left_the_queue_delays_no_request_of_another_worker(virtual: VirtualDaemon) -> None:
    backend, client = occupied(virtual), virtual.connect(worker=2)
    leaves = virtual.begin("/left", worker=1)
    virtual.advance(APART)
    leaves.leave()
    with virtual.paused(0):  # so that worker 1 gets no time to correct what it has published
        backend.held.pop().answer()
        client.send(request("/next"))
    assert (backend.targets, virtual.metric("balancer_queued_total")) == (["/first", "/next"], 1)


def test_a_queued_tcp_connection_that_was_reset_without_data_reaches_no_backend(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual, listener="tcp")
    leaves = virtual.connect("tcp")
    virtual.connect("tcp").send(request("/stays"))
    leaves.reset()
    backend.take().close()
    assert serve(backend, 1) == ["stays"]
    assert virtual.metric("balancer_terminations_total", listener="tcp", reason="client_gone_in_queue") == 1


def test_the_data_of_a_queued_tcp_connection_is_delivered_after_its_reset(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual, listener="tcp")
    virtual.connect("tcp").send(request("/left")).reset()
    backend.take().close()
    assert backend.take().asked.target == "/left"


def test_metrics_and_the_log_show_the_length_of_a_queue_and_the_time_in_it(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual)
    calls = [virtual.begin("/waits") for _ in range(3)]
    assert virtual.metric("balancer_queue_length") == virtual.metric("balancer_queued_total") == 3
    virtual.advance(1)
    calls[0].leave()
    assert virtual.metric("balancer_queue_length") == 2
    virtual.advance(1)
    serve(backend, 3)
    assert virtual.metric("balancer_queue_length") == 0
    assert virtual.metric("balancer_queue_wait_seconds_count") == 3
    waits = sorted(line["queue_ms"] for line in virtual.log())
    assert waits == [0, *(pytest.approx(each, abs=10) for each in (1000, 2000, 2000))]
    assert sum(waits) == pytest.approx(1000 * virtual.metric("balancer_queue_wait_seconds_sum"), abs=0.1)


# ---- rests

RESTING = """
    workers: 4
    routes: [{name: relief, match: {path: /relief}, pool: app, fallback: second}, {name: all, pool: app}]
    pools:
      app: {backends: [10.0.0.1:80, %s], respect_retry_after: 10m}
      second: {backends: [10.0.0.2:80]}
"""


def refuse(virtual: VirtualDaemon, seconds: int, target: str = "/", method: str = "GET") -> Message:
    """Let the first backend refuse one request, and return what the client of this request gets."""
    first = virtual.backends()[0]
    first.reply = lambda _: Reply(429, b"", (f"Retry-After: {seconds}",)) if len(first.requests) == 1 else Reply()
    for _ in range(100):
        response = virtual.ask(target, method=method)
        if first.requests:
            return response
    raise AssertionError("the first backend got no request")


def test_retry_after_pauses_a_backend_in_all_workers_for_at_most_the_configured_time(virtual: VirtualDaemon) -> None:
    virtual.start(RESTING % "10.0.0.2:80")
    first = virtual.backends()[0]
    assert refuse(virtual, 9999).status == 200
    virtual.reload(RESTING % "10.0.0.2:80, 10.0.0.3:80")
    [event] = virtual.events("backend.rests")
    assert (event["status"], event["duration_ms"]) == (429, 600_000)
    virtual.loop.jump(598)
    assert {call.status for call in virtual.traffic(24, 1)} == {200}
    assert len(first.requests) == 1
    virtual.advance(1)
    virtual.traffic(24, 1)
    assert len(first.requests) > 1


def test_a_refused_post_is_not_sent_to_another_backend(virtual: VirtualDaemon) -> None:
    virtual.start(RESTING % "10.0.0.2:80")
    response = refuse(virtual, 300, method="POST")
    assert (response.status, response.field("retry-after")) == (429, "300")


def test_a_request_waits_for_the_end_of_a_short_rest(virtual: VirtualDaemon) -> None:
    virtual.start(RESTING % "")
    began = virtual.now
    assert refuse(virtual, QUEUE_TIMEOUT - 1).status == 200
    assert virtual.now - began == on_time(QUEUE_TIMEOUT - 1)


def test_during_a_long_rest_clients_get_the_remaining_time_in_retry_after(virtual: VirtualDaemon) -> None:
    virtual.start(RESTING % "")
    assert refuse(virtual, 300).status == 429
    virtual.advance(10.5)
    call = virtual.begin()
    assert (call.status, call.wait().field("retry-after")) == (503, "290")
    assert virtual.logged(status=503)["reason"] == "pool_resting"


@pytest.mark.parametrize(("further", "target"), [("{address: 10.0.0.2:80, backup: true}", "/"), ("", "/relief")])
def test_a_backup_or_fallback_pool_serves_while_backends_are_paused_by_retry_after(
    virtual: VirtualDaemon, further: str, target: str
) -> None:
    virtual.start(RESTING % further)
    assert refuse(virtual, 300, target).status == 200
    assert virtual.ask(target).status == 200
    assert [len(virtual.backend(f"10.0.0.{number}:80").requests) for number in (1, 2)] == [1, 2]
