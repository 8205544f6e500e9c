"""Errors for words of other products, such as nginx, name the corresponding key of this balancer."""

import re
from pathlib import Path

import pytest

from balancer.config.hints.nginx_haproxy_hints import ABSENT, CADDY, HAPROXY, IN_SECTION, NGINX, TRAEFIK
from balancer.config.load import load
from balancer.config.schema.base import Base, model_at
from balancer.config.schema.file import File
from balancer.errors import ConfigError
from tests.support.running.rows import failing

PROJECT = Path(__file__).parents[4]
README = (PROJECT / "README.md").read_text(encoding="utf-8")
MIGRATING = (PROJECT / "docs/how-to/migrating.md").read_text(encoding="utf-8")
OWNERS: dict[str, tuple[str | int, ...]] = {
    "listener": ("listeners", "web"),
    "route": ("routes", 0),
    "pool": ("pools", "app"),
    "backend": ("pools", "app", "backends", 0),
    "file": (),
}


def message(*, whole: str = "", listener: str = "", route: str = "", pool: str = "") -> str:
    """The message about the only mistake in a file: an unknown key at one of four places."""
    text = (
        f"{whole}\nlisteners: {{web: {{bind: '127.0.0.1:80', {listener}}}}}\n"
        f"routes: [{{name: all, pool: app, {route}}}]\npools: {{app: {{backends: ['a:1'], {pool}}}}}\n"
    )
    with pytest.raises(ConfigError) as caught:
        load(text.encode(), "f.yaml", {})
    (problem,) = caught.value.problems
    return problem.message


@pytest.mark.parametrize(
    ("place", "key", "right"),
    [
        ("whole", "upstream", "nginx's upstream is a pool (below pools) here"),
        ("listener", "server_name", "nginx's server_name is match.hosts of a route here"),  # at another place
        ("route", "http-request", "HAProxy's http-request is headers.request of a route"),  # with a hyphen
        ("route", "ipAllowList", "Traefik's ipAllowList is allow of a listener or a route here"),  # in capitals
        ("route", "reverse_proxy", "Caddy's reverse_proxy is pool of a route here"),
        ("listener", "server_tokens", "nginx's server_tokens is not needed here: answers carry no version"),
        ("whole", "sub_filter", "this balancer has no changes to bodies"),
        ("listener", "mode", "tcp: POOL for TCP, or udp: POOL"),  # only in this section
        ("route", "error_page", "did you mean error_pages?"),  # a key here that is nearly the same
    ],
)
def test_the_error_for_a_key_of_another_product_shows_our_key(place: str, key: str, right: str) -> None:
    answer = message(**{place: f"{key}: 1"})
    assert answer.startswith(f"unknown key `{key}`; ")
    assert right in answer


def test_other_names_of_protocols_get_our_name() -> None:
    for word in ("grpcs", "h2", "h2c", "HTTP/2"):
        assert f"`{word}` is not possible; write http2" in message(pool=f"protocol: {word}")
    assert "give the pool `tls: {}`" in message(pool="protocol: https")
    assert "possible here: http1, http2" in message(pool="protocol: htp2")


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("h2c://a:1", "such as a:1, and give the pool `protocol: http2`"),
        ("grpc://a:1", "such as a:1, and give the pool `protocol: http2`"),
        ("grpcs://a", "such as a:443, and give the pool `protocol: http2` and `tls: {}`"),
    ],
)
def test_a_url_for_grpc_gets_the_keys_of_its_pool(url: str, advice: str) -> None:
    text = "listeners: {web: {bind: '127.0.0.1:80'}}\n"
    text += f"routes: [{{name: a, pool: '{url}'}}]\npools: {{a: {{backends: ['{url}']}}}}"
    with pytest.raises(ConfigError) as caught:
        load(text.encode(), "f.yaml", {})
    of_route, of_pool = (each.message for each in caught.value.problems)
    assert ('"], protocol: http2' in of_route, advice in of_pool) == (True, True)


def test_every_key_in_the_tables_has_a_hint() -> None:
    words = {word for table in (NGINX, HAPROXY, TRAEFIK, CADDY, ABSENT) for word in table} - File.model_fields.keys()
    answers = {word: message(whole=f"'{word}': 1") for word in words}
    helpful = re.compile("unknown key `.+`; (.+ is .+ here|this balancer has no .+|did you mean .+|write .+)")
    assert {word: answer for word, answer in answers.items() if not helpful.match(answer)} == {}


@pytest.mark.parametrize(
    ("place", "key", "right"),
    [
        ("whole", "worker", "did you mean workers?"),
        ("pool", "backend", "did you mean backends?"),
        ("pool", "timeout", "did you mean timeouts?"),
        ("route", "headrs", "did you mean headers?"),
    ],
)
def test_the_error_for_a_misspelled_key_shows_the_correct_spelling(place: str, key: str, right: str) -> None:
    assert right in message(**{place: f"{key}: 1"})


def test_the_error_for_a_key_at_the_wrong_place_shows_the_correct_place() -> None:
    def check(row: tuple[str, str, str]) -> None:
        place, key, right = row
        assert right in message(**{place: f"{key}: 1"})

    rows = [
        ("route", "methods", "write match.methods of a route"),
        *(("listener", key, "write bind") for key in ("ports", "interface", "ip")),
        *(("route", key, "write match.hosts") for key in ("domain", "hostname")),
        *(("route", key, "write match.path_prefix") for key in ("prefix", "path")),
        ("pool", "lb", "write strategy"),
        ("route", "namespace", "possible here: "),
        ("route", "strategy", "write strategy of a pool"),
        ("listener", "certificates", "write tls.certificates of a listener"),
        ("listener", "name", "the key above it is the name"),
        ("listener", "backends", "write pool: NAME"),
        ("listener", "whitelist", "write allow"),
        ("listener", "alpn", "write http2: on or http2: off"),
        ("listener", "h2c", "write http2: on or http2: off"),
        ("whole", "http2", "write http2 of a listener"),
        ("pool", "http2", "write protocol: http2"),
        ("pool", "grpc", "write protocol: http2 in the pool"),
        ("route", "grpc_pass", "as protocol: http2"),
        ("pool", "persistence", "write sticky"),
        ("listener", "default_server", "one without match.hosts takes every name"),
        ("route", "websocket", "WebSocket works without a key"),
        ("pool", "max_body", "write limits.max_body of a listener or max_body of a route"),
        ("pool", "weight", "write weight of a backend"),
        ("pool", "max_connections", "write max_connections of a backend"),
    ]
    assert failing(check, rows) == []


@pytest.mark.parametrize(
    ("place", "section", "right"),
    [
        ("route", "match: {scheme: https}", "redirect_to_https of a listener"),
        ("route", "match: {host_regex: a}", "hosts takes names and *.example.com"),
        ("pool", "timeouts: {read: 1s}", "timeouts.first_byte of a pool"),
        ("listener", "http2: {streams: 250}", "write max_streams"),
        ("listener", "http2: {enabled: true}", "write http2: on or http2: off"),
        ("listener", "http2: h2c", "`h2c` is not possible; write on, off, or a mapping such as {max_streams: 50}"),
        ("whole", "log: {log_format: x}", "log.access of the file"),
    ],
)
def test_the_error_for_an_unknown_key_in_a_section_shows_the_correct_key(place: str, section: str, right: str) -> None:
    assert right in message(**{place: section})


def test_the_error_for_a_strategy_of_another_product_shows_our_strategy() -> None:
    def check(row: tuple[str, str]) -> None:
        strategy, right = row
        said = message(pool=f"strategy: '{strategy}'")
        assert said.startswith(f"`{strategy}` is not a strategy; ")
        assert right in said

    rows = [
        ("random two least_conn", "write least_connections"),
        ("random two", "write least_connections"),
        ("random(2)", "write least_connections"),
        *((word, "write adaptive") for word in ("least_time", "least_time header", "leasttime", "ewma", "peak-ewma")),
        *((word, "remove it, and write sticky: address") for word in ("ip_hash", "source", "client_ip_hash")),
        *((word, "remove it, and write sticky: cookie") for word in ("sticky", "cookie")),
        *(
            (word, 'write consistent_hash, with hash_by: "{path}" or another value')
            for word in ("hash", "hash $request_uri consistent", "uri", "maglev")
        ),
        ("hdr(host)", 'write consistent_hash, with hash_by: "{header.NAME}"'),
        ("weigthed", "did you mean weighted?"),
    ]
    assert failing(check, rows) == []


def test_every_key_that_a_hint_names_exists() -> None:
    """For example, if a hint contains `a.b of a pool`, pools must have the key `a.b` in the schema."""
    tables = (NGINX, HAPROXY, TRAEFIK, CADDY, *IN_SECTION.values())
    texts = " ".join(text for table in tables for text in table.values())
    named = set(re.findall(rf"([a-z0-9_.]+)`? of (?:a|the) ({'|'.join(OWNERS)})\b", texts))
    unknown = []
    for keys, owner in sorted(named):
        *parents, key = keys.split(".")
        model: type[Base] | None = model_at(File, (*OWNERS[owner], *parents))
        if model is None or key not in model.model_fields:
            unknown.append(f"{keys} of a {owner}")
    assert unknown == []
    assert len(named) > 50


def rows(column: int) -> dict[str, str]:
    """Map the first word of each cell in a column of docs/how-to/migrating.md to the cell with the key of this
    balancer.
    """
    tables = MIGRATING.split("| nginx | HAProxy | this balancer |")[1:]
    found: dict[str, str] = {}
    for line in (line for table in tables for line in table.split("\n\n")[0].splitlines()[2:]):
        cells = line.strip("| ").split(" | ")
        word = re.match(r"`([\w-]+)", cells[column])
        if word:
            plain = word[1].replace("-", "_")
            found[plain] = found.get(plain, "") + cells[2]
    return found


@pytest.mark.parametrize(("column", "table"), [(0, NGINX), (1, HAPROXY)])
def test_the_page_about_migration_has_the_same_keys_as_the_hints(column: int, table: dict[str, str]) -> None:
    """If a word is in both tables, its row has one of the keys that `balancer check` names."""
    both = rows(column).keys() & table.keys()
    assert len(both) >= 5
    for word in both:
        keys = re.findall(r"([a-z0-9_.]+) of a", table[word])
        assert not keys or any(key.split(".")[-1] in rows(column)[word] for key in keys), word


def test_the_readme_lists_every_feature_that_a_hint_calls_unsupported() -> None:
    section = README.split("[Not supported]")[1].split("\n")[0].lower()
    words = re.findall(r"[\w/]+", " ".join(ABSENT.values()).lower())
    assert [word for word in words if word not in {"and", "or", "of", "to"} and word not in section] == []
