"""What `balancer why` prints."""

import msgspec
from click.testing import CliRunner

from balancer.admin.kept_requests import KeptRequests
from balancer.cli import why
from balancer.telemetry.request_record import RequestRecord, Wait
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import served
from tests.support.monitoring.request_records import attempt, record


def printed(records: list[RequestRecord], *arguments: str) -> str:
    kept = KeptRequests()
    kept.add(records)

    async def answer(_: Request) -> Response:
        return Response(200, msgspec.json.encode(kept.newest(2)), "application/json")

    with served(answer) as url:
        return CliRunner().invoke(why.command, ["--admin", url, *arguments], catch_exceptions=False).output


def test_the_steps_of_a_request_are_in_the_order_of_time() -> None:
    reset = attempt(status=0, reason="upstream_reset", first_byte_ms=None, detail="\x1b[2J", decision="repeated: yes")
    waits = (Wait("queue", 2.3, 1500.0),)
    one = record(attempts=(reset,), waits=waits, status=503, reason="queue_timeout", duration_ms=1502.3)
    assert printed([one], "id-0").splitlines() == [
        "request id-0, 2027-01-15 08:00:00.000 UTC",
        "GET https://shop.example/cart from 192.0.2.7 (HTTP/1.1)",
        "listener web, route shop, pool app",
        "",
        "    1.0 ms  attempt 1 at a ([2001:db8::1]:9001) in pool app",
        "            upstream_reset after 1.2 ms: ?[2J",
        "            new connection after 0.5 ms",
        "            repeated: yes",
        "    2.3 ms  waited 1.50 s in the queue for a free backend",
        "    1.50 s  the client got 503: queue_timeout",
        "            The pool was full or overloaded, and the request got no turn within `queue_timeout`.",
        "            Add backends. If the backends have `max_connections` and can do more, raise it.",
    ]


def test_a_request_that_the_adaptive_limit_has_refused_names_this_limit() -> None:
    text = printed([record(attempts=(), status=503, reason="pool_full", concurrency_limit=24)], "id-0")
    assert "held back in an overload: the limit of requests in flight was 24" in text
    assert "max_connections" not in text


def test_the_list_shows_paths_literally_and_gives_the_total_number_of_requests() -> None:
    text = printed([record(0), record(1), record(2, path="/[red]x[/]")])
    assert "GET shop.example/[red]x[/]" in text
    assert "the newest 2 of 3 requests" in text
    assert printed([]) == "no request has failed, was repeated or was slow\n"


def test_a_removed_upgrade_is_named_with_its_rule() -> None:
    for protocol, rule in {"DERP": "`upgrades` of the route", "h2c": "it is never", "websocket": "it needs"}.items():
        text = printed([record(attempts=(attempt(status=400),), status=400, removed_upgrade=protocol)], "id-0")
        assert f"removed `Upgrade: {protocol}`: {rule}" in text
        assert "`tls`" not in text
