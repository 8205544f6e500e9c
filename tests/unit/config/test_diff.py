"""The description of the difference between two configurations: it is complete, and contains nothing else."""

import random
from typing import Any

import msgspec
import pytest

from balancer.config import model
from balancer.config.diff import LIVE_FIELDS, NAMES_MAX, Difference, difference
from tests.support.running.rows import failing


def backends(*names: str, **more: Any) -> tuple[model.Backend, ...]:
    return tuple(model.Backend(name=name, host=name, port=80, **more) for name in names)


def bind(port: int) -> model.Bind:
    return model.Bind(host="0.0.0.0", port=port)


def route(name: str, pool: str = "api", **more: Any) -> model.Route:
    return model.Route(name=name, action=model.PoolAction(pool=pool), **more)


BASE = model.Config(
    listeners=(model.Listener(name="web", bind=(bind(80),), routes=("orders", "everything")),),
    routes=(route("orders"), route("everything")),
    pools=(
        model.Pool(name="api", backends=backends("a", "b"), slow_start=30.0),
        model.Pool(name="web", backends=backends("c")),
    ),
)


def with_(**changes: Any) -> model.Config:
    return msgspec.structs.replace(BASE, **changes)


def with_pool(**changes: Any) -> model.Config:
    return with_(pools=(msgspec.structs.replace(BASE.pools[0], **changes), BASE.pools[1]))


def with_listener(**changes: Any) -> model.Config:
    return with_(listeners=(msgspec.structs.replace(BASE.listeners[0], **changes),))


def with_route(**changes: Any) -> model.Config:
    return with_(routes=(msgspec.structs.replace(BASE.routes[0], **changes), BASE.routes[1]))


TLS = model.ListenerTls(certificates=(model.Certificate(cert="a.pem", key="a.key"),))
TOLD: list[tuple[str, model.Config, model.Config, list[str]]] = [
    (
        "a backend comes, another goes",
        BASE,
        with_pool(backends=backends("b", "10.0.0.7:80")),
        ["pool api: +1 backend (10.0.0.7:80; slow start, 30s), a drains"],
    ),
    (
        "settings of hosts come",
        BASE,
        with_listener(hosts={"a.example": model.RouteHeaders()}),
        ["listener web: hosts added"],
    ),
    (
        "the same folder has another file for missing paths",
        with_route(action=model.FilesAction(root="/srv")),
        with_route(action=model.FilesAction(root="/srv", fallback_file="/index.html")),
        ["route orders: files.fallback_file off becomes `/index.html`"],
    ),
    ("two go", BASE, with_pool(backends=()), ["pool api: a and b drain"]),
    (
        "many come",
        BASE,
        with_pool(backends=backends("a", "b", *map(str, range(20)))),
        ["pool api: +20 backends (slow start, 30s)"],
    ),
    (
        "many go",
        with_pool(backends=backends(*map(str, range(1200)))),
        with_pool(backends=()),
        ["pool api: 1,200 backends drain"],
    ),
    (
        "a weight",
        BASE,
        with_pool(backends=(*backends("a"), *backends("b", weight=3))),
        ["pool api: b: weight 1 becomes 3"],
    ),
    (
        "an address",
        BASE,
        with_pool(backends=(*backends("a"), model.Backend(name="b", host="b", port=81))),
        ["pool api: another address for b (slow start, 30s)"],
    ),
    (
        "settings of a pool",
        BASE,
        with_pool(strategy="random", timeouts=model.PoolTimeouts(first_byte=None)),
        ["pool api: strategy `round_robin` becomes `random`, timeouts.first_byte 60s becomes off"],
    ),
    (
        "health checks begin",
        BASE,
        with_pool(health_check=model.HealthCheck()),
        ["pool api: health_check added"],
    ),
    (
        "pools come and go",
        BASE,
        with_(pools=(BASE.pools[0], model.Pool(name="new"))),
        ["pool new: new", "pool web: removed"],
    ),
    (
        "routes change places",
        BASE,
        with_(routes=BASE.routes[::-1]),
        ["route everything: now comes before orders"],
    ),
    (
        "one of many routes moves to the end",
        with_(routes=tuple(map(route, "abcde"))),
        with_(routes=tuple(map(route, "acdeb"))),
        ["route b: now comes last"],
    ),
    (
        "one of many routes moves to the front, and another comes",
        with_(routes=tuple(map(route, "abcde"))),
        with_(routes=tuple(map(route, "daxbce"))),
        ["route x: new", "route d: now comes before a"],
    ),
    (
        "a route leads elsewhere",
        BASE,
        with_route(action=model.PoolAction(pool="web"), timeout=2.0),
        ["route orders: now leads to pool web, timeout off becomes 2s"],
    ),
    (
        "a route has timeouts of its own",
        with_route(timeouts={"attempt": None}),
        with_route(timeouts={"first_byte": 120.0, "attempt": 2.0}),
        ["route orders: timeouts.attempt off becomes 2s, timeouts.first_byte the pool's becomes 120s"],
    ),
    (
        "a route splits",
        BASE,
        with_route(action=model.SplitAction(read="web", write="api"), match=model.Match(path="/x")),
        ["route orders: matches other requests, now leads to pool web for reading and api for writing"],
    ),
    (
        "a route answers",
        BASE,
        with_route(action=model.RespondAction(status=410)),
        ["route orders: now answers 410 itself"],
    ),
    (
        "a route redirects",
        BASE,
        with_route(action=model.RedirectAction(to="/n", status=302)),
        ["route orders: now redirects to `/n` with 302"],
    ),
    (
        "a listener moves",
        BASE,
        with_listener(bind=(bind(81), bind(82))),
        ["listener web: also listens on 0.0.0.0:81 and 0.0.0.0:82, no longer listens on 0.0.0.0:80"],
    ),
    ("a listener gets TLS", BASE, with_listener(tls=TLS), ["listener web: speaks TLS"]),
    (
        "a listener has other certificates and routes",
        with_listener(tls=TLS),
        with_listener(tls=model.ListenerTls(certificates=(model.Certificate(cert="b", key="b"),)), routes=("orders",)),
        ["listener web: other certificates, no longer serves everything"],
    ),
    (
        "a setting of TLS",
        with_listener(tls=TLS),
        with_listener(tls=msgspec.structs.replace(TLS, min_version="1.3")),
        ["listener web: tls.min_version `1.2` becomes `1.3`"],
    ),
    (
        "a strategy switches the limit on",
        BASE,
        with_pool(strategy="adaptive"),
        ["pool api: strategy `round_robin` becomes `adaptive`, adaptive_concurrency false becomes true"],
    ),
    (
        "a key says what the strategy said",
        with_pool(strategy="adaptive"),
        with_pool(strategy="adaptive", adaptive_concurrency=True),
        ["pool api: adaptive_concurrency stays true"],
    ),
    (
        "buffering of uploads",
        BASE,
        with_pool(buffer_requests_is_auto=False),
        ["pool api: buffer_requests auto becomes off"],
    ),
    (
        "no buffering of responses",
        BASE,
        with_pool(buffer_responses=None),
        ["pool api: buffer_responses auto becomes off"],
    ),
    (
        "a written idle time",
        BASE,
        with_pool(body_idle_is_written=True),
        ["pool api: event streams get timeouts.body_idle"],
    ),
    ("a written threshold", BASE, with_pool(panic_is_auto=False), ["pool api: panic_threshold auto becomes 50%"]),
    (
        "settings of the process",
        BASE,
        with_(workers=4, shutdown_delay=0.5, watch=True),
        ["workers: 1 becomes 4", "watch: false becomes true", "shutdown_delay: 5s becomes 500ms"],
    ),
]


@pytest.mark.parametrize(("old", "new", "words"), [row[1:] for row in TOLD], ids=[row[0] for row in TOLD])
def test_every_change_is_described(old: model.Config, new: model.Config, words: list[str]) -> None:
    found = difference(old, new)
    assert list(found.changes) == words
    assert found.needs_restart == ()


def test_equal_configurations_have_no_difference() -> None:
    assert difference(BASE, with_()) == Difference()


def test_a_changed_order_is_a_difference() -> None:
    assert difference(BASE, with_(pools=BASE.pools[::-1])).changes == (
        "the order of listeners, pools or backends in the file",
    )


@pytest.mark.parametrize(
    ("changes", "names"),
    [
        ({"user": "www"}, ["user"]),
        ({"runtime_dir": "/run/b", "group": "www"}, ["group", "runtime_dir"]),
        (
            {"admin": model.Admin(bind=model.Bind(host="127.0.0.1", port=1), token_file="/t")},
            ["admin.bind", "admin.token_file"],
        ),
        ({"log": model.Log(level="debug", access="off", format="json")}, ["log.format"]),
    ],
)
def test_changes_that_need_a_restart_are_named(changes: dict[str, Any], names: list[str]) -> None:
    found = difference(BASE, with_(**changes))
    assert list(found.needs_restart) == names
    assert len(found.changes) >= len(names)
    assert all(any(word.startswith(f"{name}: ") and "restart" in word for word in found.changes) for name in names)


def test_every_entry_of_live_fields_names_an_existing_setting() -> None:
    for path in LIVE_FIELDS:
        value: Any = msgspec.structs.replace(
            BASE,
            tracing=model.Tracing(collector="http://a"),
            containers=model.Containers(),
            notify=model.Notify(url="http://a"),
        )
        for step in path.split("."):
            value = getattr(value, step)


def test_entry_point_changes_are_listed_unless_they_only_follow_a_listener_change() -> None:
    def with_points(*listeners: str, **points: str) -> model.Config:
        made = tuple(model.Listener(name=name, bind=(bind(80),)) for name in listeners)
        return with_(listeners=made, containers=model.Containers(entry_points=points))

    one, two = with_points("a", a="a"), with_points("a", "b", a="a", b="b")
    assert difference(one, two).changes == ("listener b: new",)
    assert difference(two, one).changes == ("listener b: removed",)
    changed = ("containers.entry_points: changed",)
    assert difference(two, with_points("a", "b", a="a")).changes == changed
    assert difference(two, with_points("a", "b", web="a", b="b")).changes == changed


def test_the_described_moves_of_routes_lead_to_the_new_order() -> None:
    def check(seed: int) -> None:
        rng = random.Random(seed)
        names = [f"r{number}" for number in range(rng.randint(1, 12))]
        shuffled = rng.sample(names, len(names))
        words = difference(with_(routes=tuple(map(route, names))), with_(routes=tuple(map(route, shuffled)))).changes
        order = [name for name in names if not any(word.startswith(f"route {name}: ") for word in words)]
        for word in reversed(words):  # each word has a route, and the route after it, which is already in `order`
            name, _, where = word.removeprefix("route ").partition(": now comes ")
            order.insert(len(order) if where == "last" else order.index(where.removeprefix("before ")), name)
        assert order == shuffled

    assert failing(check, range(30)) == []


def test_the_description_of_many_differences_stays_short() -> None:
    old = with_pool(backends=backends(*map(str, range(5000))))
    new = with_pool(backends=backends(*map(str, range(5000)), weight=2))
    [line] = difference(old, new).changes
    assert line.endswith(f"and {5000 - NAMES_MAX:,} more changes of backends")
    assert len(line) < 300


def test_a_route_that_turns_hedging_off_is_described() -> None:
    found = difference(with_(routes=(route("a"),)), with_(routes=(route("a", hedge="off"),)))
    assert found.changes == ("route a: hedge `auto` becomes `off`",)


def test_a_disabled_route_is_not_described_as_removed() -> None:
    old = with_(routes=(route("a"), route("b"), route("c")))
    found = difference(old, with_(routes=old.routes[:1]), disabled=["b", "other"])
    assert found.changes == ("route b: disabled", "route c: removed")


def test_the_hash_of_the_superuser_is_not_shown() -> None:
    def with_superuser(login: str | None) -> model.Config:
        port = model.ZooKeeper(bind=bind(2181), superuser=login)
        member = model.EmbeddedCluster(name="n1", members={}, client=bind(1), peer=bind(2), data_dir="", zookeeper=port)
        return with_(coordination=model.Coordination(embedded=member))

    for before in (None, "super:HASH1"):
        said = repr(difference(with_superuser(before), with_superuser("super:HASH2")))
        assert "superuser" in said
        assert "HASH" not in said


def test_a_reload_accepts_other_members_but_no_other_address_for_this_one() -> None:
    def listing(*, join: bool = False, **members: str) -> model.Config:
        member = model.EmbeddedCluster(name="n1", members=members, client=bind(1), peer=bind(2), data_dir="", join=join)
        return with_(coordination=model.Coordination(embedded=member))

    grown = difference(listing(n1="a:1", join=True), listing(n1="a:1", n2="b:1"))
    assert grown.needs_restart == ()
    assert ["only the first start" in change for change in grown.changes] == [True, True]
    assert difference(listing(n1="a:1"), listing(n1="c:1")).needs_restart == ("coordination.embedded.members",)


def test_a_pool_that_only_moves_into_a_shared_configuration_is_a_change() -> None:
    moved = difference(BASE, with_(shared_pools=frozenset({"api"})))
    assert moved.changes == ("pools move into or out of a shared configuration",)
