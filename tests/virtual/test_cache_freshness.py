"""How long the cache uses a response: while it is fresh, while it is fetched again, and while the backend fails."""

import pytest

from tests.support.origins.cached_site import cache_status
from tests.support.virtual.backends import SILENT, Backend, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon

STALE_IF_ERROR, WAIT = 3600, 5
MINUTE = "Cache-Control: max-age=60"
NEW = Reply(body=b"new", fields=(MINUTE,))


def stored(virtual: VirtualDaemon, *fields: str, keys: str = "cache: on") -> Backend:
    """Let the cache store the page `old`. From now on, the backend has the page `new`."""
    virtual.start(f"""
        workers: 2
        routes: [{{name: all, pool: app, {keys}}}]
        pools: {{app: {{backends: [10.0.0.1:80]}}}}
    """)
    [backend] = virtual.backends()
    backend.reply = Reply(body=b"old", fields=fields)
    assert cache_status(virtual.ask()) == "fwd=miss; stored"
    backend.reply = NEW
    return backend


@pytest.mark.parametrize(
    ("fields", "keys", "seconds"),
    [
        ((MINUTE,), "cache: on", 60),
        ((MINUTE, "Age: 50"), "cache: on", 10),
        ((f"{MINUTE}, s-maxage=5",), "cache: on", 5),
        ((MINUTE, "X-Accel-Expires: 7"), "cache: on", 7),
        ((), "cache: 8s", 8),
    ],
)
def test_a_response_is_used_until_it_expires(
    virtual: VirtualDaemon, fields: tuple[str, ...], keys: str, seconds: int
) -> None:
    backend = stored(virtual, *fields, keys=keys)
    virtual.advance(seconds - 0.1)
    assert [virtual.ask().body for _ in range(2)] == [b"old"] * 2
    virtual.advance(0.2)
    assert [virtual.ask().body for _ in range(2)] == [b"new"] * 2
    assert len(backend.requests) == 2


def test_the_age_of_a_hit_grows(virtual: VirtualDaemon) -> None:
    stored(virtual, MINUTE, "Age: 7")
    virtual.advance(0.5)
    for age in (7, 8, 9):
        assert [virtual.ask().field("age") for _ in range(2)] == [str(age)] * 2
        virtual.advance(1)


def test_a_304_renews_the_entry_for_its_whole_lifetime(virtual: VirtualDaemon) -> None:
    backend = stored(virtual, "Cache-Control: max-age=5", 'ETag: "one"')
    backend.reply = Reply(304, fields=("Cache-Control: max-age=10",))
    statuses = []
    for pause in (5.1, 9.9, 0.2):
        virtual.advance(pause)
        statuses.append(cache_status(virtual.ask()))
    assert statuses == ["fwd=stale; fwd-status=304", "hit", "fwd=stale; fwd-status=304"]


@pytest.mark.parametrize(("age", "body"), [(14.9, b"old"), (15.1, b"new")])
def test_stale_while_revalidate_ends_at_its_limit(virtual: VirtualDaemon, age: float, body: bytes) -> None:
    stored(virtual, "Cache-Control: max-age=5, stale-while-revalidate=10")
    virtual.advance(age)
    assert [virtual.ask().body for _ in range(2)] == [body, b"new"]


def test_clients_get_the_stale_response_while_it_is_fetched_again(virtual: VirtualDaemon) -> None:
    backend = stored(virtual, "Cache-Control: max-age=5, stale-while-revalidate=10")
    backend.reply = Reply(body=b"new", fields=(MINUTE,), after=2)
    virtual.advance(5.5)
    calls = virtual.traffic(4, 2)
    assert [(call.wait().body, call.seconds) for call in calls] == [(b"old", on_time(0))] * 8
    virtual.advance(0.1)
    assert virtual.ask().body == b"new"
    assert len(backend.requests) == 2
    assert [line["attempts"] for line in virtual.log(cache="stale")] == [0] * 8


@pytest.mark.parametrize(("directive", "seconds"), [("", STALE_IF_ERROR), (", stale-if-error=20", 20)])
def test_a_stale_response_replaces_errors_for_a_limited_time(
    virtual: VirtualDaemon, directive: str, seconds: int
) -> None:
    backend = stored(virtual, f"Cache-Control: max-age=5{directive}")
    backend.reply = Reply(500)
    virtual.loop.jump(5 + seconds - 1)
    assert virtual.ask().body == b"old"
    virtual.advance(1.1)
    assert virtual.ask().status == 500


@pytest.mark.parametrize(("keys", "seconds"), [("cache: on", 2 * WAIT), ("cache: on, timeout: 500ms", 0.5)])
def test_a_stale_response_replaces_a_backend_that_hangs(virtual: VirtualDaemon, keys: str, seconds: float) -> None:
    stored(virtual, "Cache-Control: max-age=5", keys=keys).reply = SILENT
    virtual.advance(6)
    call = virtual.begin()
    assert (call.wait().body, call.seconds) == (b"old", on_time(seconds))
