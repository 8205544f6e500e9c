"""The key `was` of pools and backends."""

import pytest

from balancer.config.diff import difference
from balancer.config.fingerprint import Fingerprints
from balancer.config.load import load
from balancer.config.model import Config
from balancer.config.renames import renames_in_file
from balancer.errors import ConfigError


def config(pools: str) -> Config:
    text = f'listeners: {{web: {{bind: "127.0.0.1:80"}}}}\nroutes: [{{name: all, pool: p}}]\npools: {{{pools}}}\n'
    return load(text.encode(), "f.yaml", {}).config


def fingerprint(config: Config) -> str:
    fingerprints = Fingerprints()
    list(fingerprints.compute(config))
    return fingerprints.latest


@pytest.mark.parametrize("address", ["a:1", "[::1]:80", "http://Shop.internal", "unix:run/my app.sock"])
def test_a_former_address_is_the_name_that_the_backend_had(address: str) -> None:
    before = config(f"p: {{backends: ['{address}']}}")
    after = config(f"p: {{backends: [{{address: 'b:2', was: '{address}'}}]}}")
    assert after.pools[0].backends[0].was == before.pools[0].backends[0].name


@pytest.mark.parametrize(
    ("pools", "path", "message"),
    [
        ("p: {was: p, backends: ['a:1']}", "p.was", "is the present name"),
        ("p: {was: q, backends: ['a:1']}, q: {backends: ['a:1']}", "p.was", "there is still a pool"),
        ("p: {was: o, backends: ['a:1']}, q: {was: o, backends: ['a:1']}", "q.was", "already continues"),
        ("p: {backends: [{address: 'a:1', was: 'a:1'}]}", "p.backends[0].was", "is the present name"),
        ("p: {backends: [{address: 'a:1', was: 'b:1'}, 'b:1']}", "p.backends[0].was", "there is still a backend"),
        ("p: {backends: [{address: 'a:1', was: o}, {address: 'b:1', was: o}]}", "p.backends[1].was", "already"),
        ("p: {backends: [{address: 'srv:_a._tcp.example.com', was: o}]}", "p.backends[0].was", "SRV records"),
        ("p: {backends: [{address: 'a:1', was: 'o o'}]}", "p.backends[0].was", "cannot be a name"),
    ],
)
def test_a_former_name_has_one_heir(pools: str, path: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        config(pools)
    (error,) = (problem for problem in caught.value.problems if not problem.warning)
    assert error.path == f"pools.{path}"
    assert message in error.message


def test_was_alone_is_a_change_for_a_reload_and_for_nothing_else() -> None:
    plain = config("p: {backends: ['a:1']}")
    told = config("p: {was: o, backends: [{address: 'a:1', was: b}]}")
    assert difference(plain, told).changes == ("pool p: a:1: was b, was o",)
    assert difference(told, plain).changes == ("pool p: a:1: `was` removed, `was` removed",)
    assert fingerprint(plain) == fingerprint(told)
    assert not renames_in_file(plain, told).added


def test_health_follows_was_where_the_address_allows_two_answers() -> None:
    before = config(
        "p: {backends: [{name: a, address: 'a:1'}, {name: b, address: 'a:1'}]},"
        "q: {backends: ['a:2']}, r: {backends: ['a:2']}"
    )
    after = config("p: {backends: [{name: c, was: b, address: 'a:1'}]}, s: {was: r, backends: ['a:2']}")
    renames = renames_in_file(before, after)
    assert renames.pools == {"r": "s"}
    assert renames.backends["p", "b"] == ("p", "c")
