"""The words of explanations, their limits, and what they hide. test_explain_agrees.py compares them with a daemon."""

import json
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
import yaml
from click.testing import CliRunner, Result
from msgspec.structs import replace

from balancer.cli.explain import command
from balancer.cli.explanation_lines import WIDTH, lines_of
from balancer.config import model
from balancer.config.load import load
from balancer.diagnosis.explaining.backends import BACKENDS_MAX, Running
from balancer.diagnosis.explaining.explanation import Explanation, FieldChange
from balancer.diagnosis.explaining.question import Question, QuestionError, checked
from balancer.diagnosis.explaining.route_search import MATCHES_MAX, MISSES_MAX, SLICE
from balancer.diagnosis.explaining.way import explain
from balancer.health.standing import HealthState, Standing

URL = "http://shop.example:8080"
TLS = {"certificates": [{"cert": "missing.pem", "key": "missing.key"}]}
HASH = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
REST = {"name": "rest", "pool": "web"}


def text_of(*routes: dict[str, Any], **more: Any) -> str:
    content = {
        "listeners": {"web": {"bind": "0.0.0.0:8080"}},
        "routes": list(routes or [REST]),
        "pools": {"web": {"backends": ["127.0.0.1:9001"]}},
    }
    return yaml.safe_dump(content | more, sort_keys=False)


def config_of(*routes: dict[str, Any], **more: Any) -> model.Config:
    return load(text_of(*routes, **more).encode(), "test.yaml", {}).config


def explained(config: model.Config, url: str = URL, *headers: str, api: bool = False, **more: Any) -> Explanation:
    """With `api`, the explanation is that of a daemon whose backends are all in use."""
    backends = {
        pool.name: [
            (
                model.ResolvedBackend(pool=pool.name, name=b.name, host=b.host, address=(b.host, b.port, ""), slot=0),
                Standing(0, HealthState.UP, b.weight),
            )
            for b in pool.backends
        ]
        for pool in config.pools
    }
    asked = checked(Question(url=url, headers=headers, **more))
    return explain(config, asked, Running(backends, {}) if api else None)


# Conditions.

REASONS = [
    ({"hosts": ["a.example", "*.b.example"]}, "host is `shop.example`, not `a.example` or `*.b.example`"),
    ({"hosts": [f"{n}.example" for n in "abcdef"]}, "`c.example` or `d.example` or 2 more"),
    ({"path": "/v1"}, "path is `/v10`, not `/v1`"),
    ({"path_prefix": ["/v1", "/v2"], "methods": "PUT"}, "path is `/v10`, not below `/v1` or `/v2`"),
    ({"path_regex": "/v[0-9]"}, "path is `/v10`, which does not match `/v[0-9]`"),
    ({"methods": ["PUT", "POST"]}, "method is `GET`, not `PUT` or `POST`"),
    ({"client": "10.0.0.0/8"}, "client is `127.0.0.1`, not in `10.0.0.0/8`"),
    ({"headers": {"X-Team": "red", "X-Beta": "*"}}, "field `x-beta` is missing"),
    ({"headers_regex": {"X-Team": "blue|green"}}, "field `x-team` is `red`, which does not match `blue|green`"),
    ({"query": {"q": "c"}}, "query parameter `q` is `a b`, not `c`"),
    ({"cookies": {"beta": "1"}}, "cookie `beta` is empty, not `1`"),
    ({"values": {"{scheme}": "https"}}, "`{scheme}` is `http`, not `https`"),
    ({"values": {"{header.X-No}": "*"}}, "`{header.X-No}` is empty"),
    (
        {"any": [{"path": "/a"}, {"query": {"x": "*"}}]},
        "fits: path is `/v10`, not `/a`; query parameter `x` is missing",
    ),
    ({"not": {"methods": "GET", "path": "/v10"}}, "`not` excludes the request: path is `/v10` and method is `GET`"),
    ({"not": {"any": [{"path": "/a"}, {"not": {"methods": "PUT"}}]}}, "request: method is `GET`, not `PUT`"),
]


@pytest.mark.parametrize(("match", "reason"), REASONS)
def test_a_skipped_route_is_listed_with_its_first_failed_condition_and_the_value(
    match: dict[str, Any], reason: str
) -> None:
    config = config_of({"name": "first", "match": match, "pool": "web"}, REST)
    found = explained(config, f"{URL}/x/../v10?q=a+b", "X-Team: red", "Cookie: beta=")
    assert (found.route, [each.route for each in found.passed_over]) == ("rest", ["first"])
    assert found.passed_over[0].reason.endswith(reason)


def test_each_key_of_a_match_has_an_explanation() -> None:
    """A new key of `Match` needs words in `reasons`, and a case in REASONS."""
    tested = {key.partition("_")[0] for match, _ in REASONS for key in match} | {"none"}
    assert {key.partition("_")[0] for key in model.Match.__struct_fields__} <= tested


def test_matching_routes_that_were_not_chosen_are_listed_with_the_reason() -> None:
    routes = [{"name": name, "match": {"path_prefix": f"/{path}"}, "pool": "web"} for name, path in ("xa", "ya", "zb")]
    listeners = {"web": {"bind": "0.0.0.0:8080", "routes": ["y", "z", "rest"]}, "other": {"bind": "0.0.0.0:8081"}}
    found = explained(config_of(*routes, REST, listeners=listeners), f"{URL}/a")
    assert [(each.route, each.condition) for each in found.passed_over] == [("rest", "order"), ("x", "listener")]


def many_routes(*matches: model.Match) -> model.Config:
    action = model.PoolAction(pool="web")
    routes = tuple(model.Route(name=f"r{place}", match=match, action=action) for place, match in enumerate(matches))
    config = config_of()
    listener = msgspec.structs.replace(config.listeners[0], routes=tuple(route.name for route in routes))
    return msgspec.structs.replace(config, routes=routes, listeners=(listener,))


def test_only_the_nearest_misses_are_listed_if_there_are_many_routes() -> None:
    sites = [model.Match(hosts=(f"site{number}.test",)) for number in range(300)]
    sites[100] = model.Match(hosts=("shop.exampel",))
    sites[150] = model.Match(path_prefix="/blog")
    sites[200] = model.Match(path_prefix="/carts")
    sites[250] = model.Match(path_prefix="/cart", methods=("POST",))
    found = explained(many_routes(*sites, *[model.Match()] * 50), f"{URL}/cart")
    assert [each.route for each in found.passed_over[:4]] == ["r250", "r200", "r100", "r150"]
    assert (found.route, len(found.passed_over), found.passed_over_total) == ("r300", MISSES_MAX + MATCHES_MAX, 349)


def test_an_ambiguous_path_has_its_guards_even_if_its_routes_are_far_apart_in_the_file() -> None:
    others = [model.Match(path=f"/other{number}") for number in range(3 * SLICE)]
    config = many_routes(model.Match(path_prefix="/admin"), *others, model.Match())
    routes = [replace(route, action=model.FilesAction(root=f"/{route.name}")) for route in config.routes]
    config = replace(config, routes=tuple(routes))
    assert explained(config, f"{URL}/admin%2Fx").route == "r0"
    conflict = explained(config, f"{URL}/x/..%2Fadmin")
    assert conflict.action is not None
    assert (conflict.route, conflict.action.status) == (None, 400)
    assert f"route {routes[-1].name}, and route r0" in conflict.action.text


# Listeners.

LISTENERS = {
    "web": {"bind": "0.0.0.0:8080"},
    "inner": {"bind": "10.0.0.1:8081"},
    "outer": {"bind": "192.0.2.1:8081"},
    "secure": {"bind": "0.0.0.0:8443", "tls": TLS | {"passthrough": {"*.vault.example": "raw"}}},
    "db": {"bind": "0.0.0.0:5432", "tcp": {"server_names": {"db.example": "raw"}}, "deny": "10.0.0.0/8"},
    "local": {"bind": "unix:/run/web.sock"},
}
POOLS = {"web": {"backends": ["127.0.0.1:9001"]}, "raw": {"backends": ["127.0.0.1:9002"]}}


@pytest.fixture(scope="module")
def listeners() -> model.Config:
    return config_of(listeners=LISTENERS, pools=POOLS)


@pytest.mark.parametrize(
    ("url", "more", "expected"),
    [
        ("http://a.example:8080", {}, ("web", "http", "127.0.0.1", "web", None)),
        ("http://10.0.0.1:8081", {}, ("inner", "http", "127.0.0.1", "web", None)),
        ("https://a.example", {"client": "::ffff:10.0.0.7"}, ("secure", "https", "10.0.0.7", "web", None)),
        ("https://a.vault.example:8443", {}, ("secure", "passthrough", "127.0.0.1", "raw", None)),
        ("tls://db.example:5432", {}, ("db", "tcp", "127.0.0.1", "raw", None)),
        ("tls://db.example:5432", {"client": "10.0.0.7"}, ("db", "tcp", "10.0.0.7", None, "client_denied")),
        ("tcp://db.example:5432", {}, ("db", "tcp", "127.0.0.1", None, "no_route")),
        ("https://a.example", {"listener": "local"}, ("local", "http", "unix", "web", None)),
    ],
)
def test_the_url_selects_the_listener(
    listeners: model.Config, url: str, more: dict[str, str], expected: object
) -> None:
    found = explained(listeners, url, **more)
    assert found.action is not None
    pool = found.pool and found.pool.name
    assert (found.listener.name, found.listener.protocol, found.client.address, pool, found.action.reason) == expected


@pytest.mark.parametrize(
    ("question", "message"),
    [
        ({"url": "http://a.example:8081"}, "several listeners fit this URL; choose one:\n  --listener inner  .http at"),
        ({"url": "http://a.example:8443"}, "no listener accepts http on port 8443; change the URL"),
        ({"url": "http://10.0.0.2:8081"}, "no listener accepts http at 10.0.0.2 on port 8081"),
        ({"url": "tls://a.example:8443"}, "the listener secure reads HTTP for this host"),
        ({"url": URL, "listener": "wbe"}, "there is no listener `wbe`; choose one of these"),
        ({"url": "shop.example/a"}, "write, for example, `http://shop.example/a`"),
        ({"url": "/a"}, "write, for example, `http://localhost/a`"),
        ({"url": "ftp://a.example"}, "write http, https"),
        ({"url": "http://alice:pw@a.example"}, "name the user with --user"),
        ({"url": "http://a.example:99999"}, "port from 1 to 65535"),
        ({"url": "http:///a"}, "is not a host"),
        ({"url": "http://ä..example"}, "is not a host name"),
        ({"url": URL + "/\udce9"}, "not UTF-8"),
        ({"url": URL, "method": "get"}, "write `GET`"),
        ({"url": "GET", "method": URL}, "write the method first"),
        ({"url": URL, "headers": ("Accept",)}, "write a name, a colon and a value"),
        ({"url": URL, "headers": ("A: b\r\nC: d",)}, "one field on one line"),
        ({"url": URL, "client": "10.0.0.0/8"}, "write, for example, 192.0.2.7"),
        ({"url": URL, "user": "alice:pw"}, "only the name"),
    ],
)
def test_a_bad_question_gets_advice(listeners: model.Config, question: dict[str, Any], message: str) -> None:
    with pytest.raises(QuestionError, match=message):
        explain(listeners, checked(Question(**question)))


def test_a_url_is_sent_as_a_browser_sends_it() -> None:
    head = checked(Question(url="HTTP://bücher.example?q=ä b#top")).head
    assert head == b"GET /?q=%C3%A4%20b HTTP/1.1\r\nHost: xn--bcher-kva.example\r\n\r\n"


@pytest.mark.parametrize(
    ("path", "header", "status"),
    [("/" + "a" * 9000, "A: b", 414), ("/", "A: " + "b" * 70_000, 431), ("/", "Content-Length: x", 400)],
    ids=["target", "head", "length"],
)
def test_a_head_that_the_listener_refuses_is_explained(path: str, header: str, status: int) -> None:
    action = explained(config_of(), URL + path, header).action
    assert action is not None
    assert (action.kind, action.status) == ("refusal", status)


def test_a_request_that_has_passed_this_balancer_twice_is_explained_as_a_loop() -> None:
    action = explained(config_of(via="lb"), URL, "Via: 1.1 lb, 1.1 lb").action
    assert action is not None
    assert action.reason == "loop"


# Pools and limits.


@pytest.mark.parametrize(
    ("strategy", "shares"), [("weighted", [0.75, 0.25, 0.0]), ("weighted_random", [0.75, 0.25, 0.0])], ids=str
)
def test_shares_follow_the_strategy(strategy: str, shares: list[float]) -> None:
    backends = [{"address": "127.0.0.1:1", "weight": 3}, "127.0.0.1:2", {"address": "127.0.0.1:3", "backup": True}]
    pool = explained(config_of(pools={"web": {"strategy": strategy, "backends": backends}})).pool
    assert pool is not None
    assert [backend.share for backend in pool.backends] == shares


def test_a_large_pool_is_shortened_but_lists_the_backend_of_the_request() -> None:
    backends = [f"127.0.0.1:{port}" for port in range(1, 101)]
    pool = explained(config_of(pools={"web": {"strategy": "consistent_hash", "backends": backends}})).pool
    assert pool is not None
    assert (len(pool.backends), pool.backends_total, pool.backends[0].name) == (BACKENDS_MAX, 100, pool.backend)


def test_explaining_from_a_file_names_no_backend_if_the_choice_needs_a_dns_lookup() -> None:
    pool = explained(config_of(pools={"web": {"sticky": "address", "backends": ["a.test:1", "srv:_a._tcp.test"]}})).pool
    assert pool is not None
    assert (pool.backend, [each.address for each in pool.backends]) == (None, ["a.test:1", "srv:_a._tcp.test"])
    assert "only the daemon knows" in pool.text


def test_limits_have_the_values_that_apply_to_the_request() -> None:
    route = REST | {"max_body": "2MiB", "timeouts": {"first_byte": "500ms"}, "rate_limits": ["api"]}
    config = config_of(route, rate_limits={"api": {"requests": "600/m", "burst": 20}})
    found = explained(config, method="POST", client="2001:db8::7")
    assert found.limits == {
        "max_body": "2MiB",
        "timeouts": "connect 3.5s, first_byte 500ms, body_idle 60s",
        "retry": "only after connect_failure, because POST is not idempotent",
    }
    assert found.gates[0].text == "api: 600 in 60s, burst 20, by {client}; the key is `2001:db8::/64`"


# Secrets.


@pytest.fixture(scope="module")
def with_secrets() -> model.Config:
    conditions = [
        {"headers": {"X-Origin-Verify": "SECRET-1"}},
        {"headers_regex": {"X-Origin-Verify": "SECRET-2.*"}},
        {"query": {"a": "SECRET-3"}},
        {"cookies": {"a": "SECRET-4"}},
        {"values": {"{query.a}": "SECRET-5"}},
        {"values": {"{map.keys}": "other"}},
        {"any": [{"path": "/no"}, {"query": {"a": "SECRET-7"}}]},
        {"not": {"values": {"{map.keys}": "*"}}},
    ]
    edits = {"set": {"Authorization": "Bearer SECRET-8", "X-Key": "{map.keys}", "X-User": "{user}", "X-On": "true"}}
    last = REST | {
        "headers": {"request": edits, "response": {"add": {"Set-Cookie": "SECRET-9", "Cache-Control": "no-store"}}},
        "basic_auth": {"users": [f"alice:{HASH}"]},
        "rate_limits": ["keyed"],
    }
    return config_of(
        {"name": "own", "match": {"path": "/own"}, "respond": {"body": "SECRET-a", "headers": {"X-A": "SECRET-b"}}},
        *({"name": f"r{place}", "match": match, "pool": "web"} for place, match in enumerate(conditions)),
        last,
        maps={"keys": {"of": "{host}", "values": {"shop.example": "SECRET-6"}}},
        rate_limits={"keyed": {"requests": "1/s", "by": "{map.keys}"}},
    )


def test_secrets_are_hidden_by_the_admin_api_but_shown_when_explaining_from_a_file(with_secrets: model.Config) -> None:
    def both(api: bool) -> str:
        headers = "X-Origin-Verify: guess", "Cookie: a=guess"
        found = [explained(with_secrets, URL + to, *headers, user="alice", api=api) for to in ("/?a=guess", "/own")]
        return msgspec.json.encode(found).decode()

    assert [mark for mark in "123456789ab" if f"SECRET-{mark}" not in both(False)] == []
    assert "SECRET" not in both(True)
    assert HASH not in both(True) + both(False)


def test_the_admin_api_shows_harmless_values(with_secrets: model.Config) -> None:
    found = explained(with_secrets, user="alice", api=True)
    assert {FieldChange("set", "X-User", "alice"), FieldChange("set", "X-On", "true")} <= set(found.request_fields)
    assert FieldChange("add", "Cache-Control", "no-store") in found.response_fields
    assert "With --file" in " ".join(lines_of(found))


def test_the_answer_does_not_reveal_if_a_guessed_header_value_or_user_is_right(with_secrets: model.Config) -> None:
    right, wrong = (explained(with_secrets, URL, f"X-Key: {key}", user="alice", api=True) for key in ("SECRET-6", "x"))
    assert right == wrong
    assert [gate.verdict for gate in explained(with_secrets, user="unknown", api=True).gates] == ["assumed"] * 2


# The command.


def run(tmp_path: Path, text: str, *arguments: str) -> Result:
    (tmp_path / "balancer.yaml").write_text(text)
    return CliRunner().invoke(command, [*arguments, "--file", str(tmp_path / "balancer.yaml")])


def test_the_example_of_the_documentation_has_the_shown_output(project: Path, tmp_path: Path) -> None:
    page = (project / "docs/how-to/troubleshooting.md").read_text(encoding="utf-8")
    blocks = page.partition("## Why does a request go there?")[2].split("```")[1::2]
    text, line, output = (block.partition("\n")[2] for block in blocks[:3])
    assert line == "balancer explain POST http://shop.example:8080/api/orders -H 'X-Beta: 0' --file balancer.yaml\n"
    assert run(tmp_path, text, "POST", f"{URL}/api/orders", "-H", "X-Beta: 0").stdout == output


def test_explaining_from_a_file_needs_no_key_files_and_no_password_files(tmp_path: Path) -> None:
    text = text_of(REST | {"basic_auth": "missing-users"}, listeners={"web": {"bind": "0.0.0.0:443", "tls": TLS}})
    result = run(tmp_path, text, "GET", "https://shop.example/", "--user", "alice", "--json")
    assert (result.exit_code, json.loads(result.stdout)["pool"]["name"]) == (0, "web")


def test_long_and_hostile_texts_fit_the_terminal(tmp_path: Path) -> None:
    route = {"name": "n" * 60, "match": {"query": {"q": "a"}}, "pool": "web"}
    edits = {"headers": {"request": {"set": {"X-Query": "{query.q}"}}}}
    result = run(tmp_path, text_of(route, REST | edits), "GET", f"{URL}/{'p' * 300}?q=%1b[2J%c2%9b")
    assert result.exit_code == 0
    assert all(line.isprintable() and len(line) <= WIDTH for line in result.stdout.split("\n"))


def test_mistakes_end_the_command_with_a_message(tmp_path: Path) -> None:
    bad_file = run(tmp_path, text_of({"name": "a", "pool": "wbe"}), "GET", URL)
    assert (bad_file.exit_code, "balancer.yaml:" in bad_file.stderr) == (1, True)
    missing = CliRunner().invoke(command, ["GET", URL, "--file", str(tmp_path / "no.yaml")])
    assert (missing.exit_code, "no such file" in missing.stderr) == (1, True)
    no_daemon = CliRunner().invoke(command, ["GET", URL, "--admin", f"unix:{tmp_path}/no.sock"])
    assert (no_daemon.exit_code, "add --file FILE" in no_daemon.stderr) == (2, True)


def test_each_strategy_has_an_explanation() -> None:
    for strategy in get_args(model.StrategyName):
        found = explained(config_of(pools={"web": {"backends": ["127.0.0.1:9001"], "strategy": strategy}}))
        assert found.pool is not None
        assert found.pool.text


def test_the_limits_show_hedging_and_retry_after_and_queue_order_but_no_secret() -> None:
    keys = {"hedge": "50ms", "fair_by": "{header.X-Key}", "respect_retry_after": "1m"}
    config = config_of(REST | {"priority": -2}, pools={"web": {"backends": ["127.0.0.1:9001"], **keys}})
    limits = explained(config, URL, "X-Key: secret").limits
    assert limits["hedge"].endswith("takes more than 50ms")
    assert limits["priority"].startswith("-2;")
    assert "up to 60s" in limits["respect_retry_after"]
    assert "{header.X-Key}" in limits["fair_by"]
    assert "secret" not in str(limits)


def test_the_limits_name_adaptive_concurrency_only_where_it_applies() -> None:
    def queue_of(**pool: object) -> str:
        config = config_of(REST, pools={"web": {"backends": ["127.0.0.1:9001"], **pool}})
        return explained(config, URL).limits.get("queue_timeout", "")

    limited = "5s, if adaptive_concurrency limits an overload"
    assert queue_of(adaptive_concurrency=True) == queue_of(strategy="adaptive") == limited
    assert queue_of() == queue_of(strategy="adaptive", adaptive_concurrency=False) == ""
    assert queue_of(backends=[{"address": "127.0.0.1:9001", "max_connections": 1}]).endswith("max_connections")


def test_the_limits_show_that_a_route_has_turned_hedging_off() -> None:
    config = config_of(REST | {"hedge": "off"}, pools={"web": {"backends": ["127.0.0.1:9001"], "hedge": "on"}})
    assert explained(config, URL).limits["hedge"] == "no copy, because the route has `hedge: off`"


@pytest.mark.parametrize(
    ("method", "headers", "text"),
    [
        ("GET", (), "Its key: http://shop.example:8080/a, {query.page}."),
        ("GET", (), "the times of the route apply: 1m for 200, 203, 204, 301, 308; 5s for 404."),
        ("GET", ("Cookie: a=1",), "The request has a login or a cookie"),
        ("GET", ("Authorization: Bearer a",), "The request has a login"),
        ("GET", ("Cookie: session=1",), "this request bypasses it"),
        ("PUT", (), "the cache drops its responses for this URL"),
    ],
)
def test_the_cache_of_a_route_is_explained(method: str, headers: tuple[str, ...], text: str) -> None:
    cache = {"time": "1m", "times": {404: "5s"}, "key": "{path}{query.page}", "bypass_cookies": "session"}
    found = explained(config_of(REST | {"cache": cache}), f"{URL}/a?page=2&from=mail", *headers, method=method)
    assert text in " ".join(found.notes)


def test_a_default_is_listed_apart_from_a_field_that_is_always_added() -> None:
    response = {"add": {"X-A": "1"}, "default": {"X-B": "2"}}
    found = explained(config_of({"name": "all", "respond": {}, "headers": {"response": response}}))
    assert {("X-A", "1"), ("X-B", "2")} <= {(each.name, each.value) for each in found.response_fields}
    found = explained(config_of({"name": "all", "pool": "web", "headers": {"response": response}}))
    assert {FieldChange("add", "X-A", "1"), FieldChange("default", "X-B", "2")} <= set(found.response_fields)


def test_listings_and_the_dns_provider_are_named() -> None:
    provider = {"name": "cloudflare", "settings": {"auth_token": {"file": "token"}}}
    acme = {"agree_to_terms": True, "hosts": "*.shop.example", "challenge": "dns", "dns_provider": provider}
    route = {"name": "files", "files": {"root": "/srv", "listing": {"format": "json"}}}
    config = config_of(route, listeners={"web": {"bind": "0.0.0.0:443", "tls": {"acme": acme}}}, pools={})
    told = msgspec.json.encode(explained(config, "https://a.shop.example/")).decode()
    assert "a folder without an index is listed in JSON" in told
    assert "which it creates with cloudflare" in told


def test_login_services_a_new_path_and_a_mirror_are_explained() -> None:
    route = {
        **REST,
        "forward_auth": [{"pool": "a", "copy_headers": "X-A"}, {"pool": "b", "copy_headers": "X-B"}],
        "rewrite": {"regex": "/u/(.+)", "to": "/user?id={1}"},
        "mirror": {"pool": "c", "share": "10%"},
    }
    config = config_of(route, pools={name: {"backends": ["127.0.0.1:9001"]} for name in ("web", "a", "b", "c")})
    found = explained(config, f"{URL}/u/7")
    assert [gate.text.split()[8] for gate in found.gates] == ["a", "b"]
    assert {"X-A", "X-B"} <= {change.name for change in found.request_fields}
    assert found.target == "/user?id=7"
    assert "The mirror pool c gets a copy of 10% of" in "".join(found.notes)
    assert "gets no copy" in "".join(explained(config, method="POST").notes)


def test_only_an_upgrade_that_the_route_lists_is_kept() -> None:
    config = config_of(REST | {"upgrades": ["DERP"]})
    for protocol, is_removed in (("DERP", False), ("tcp", True)):
        changes = explained(config, URL, "Connection: upgrade", f"Upgrade: {protocol}").request_fields
        assert any(change.name == "Upgrade" for change in changes) == is_removed


def test_the_field_of_sessions_is_named() -> None:
    config = config_of(pools={"web": {"sticky": {"header": "X-Sid"}, "backends": ["127.0.0.1:1"]}})
    for api, text in ((False, "can read a session field X-Sid"), (True, "has no field X-Sid of a usable backend")):
        pool = explained(config, URL, "X-Sid: 1", api=api).pool
        assert pool is not None
        assert text in pool.text
