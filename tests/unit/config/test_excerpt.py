"""A load with the memo of an earlier one gives the result of a whole load, and reads little of the files."""

from collections.abc import Callable, Iterator
from copy import deepcopy
from random import Random
from typing import get_args

import msgspec
import pytest

from balancer.config import load as load_module
from balancer.config import model
from balancer.config.checks.scopes import Check, Scope
from balancer.config.checks.validate import CHECKS
from balancer.config.excerpt import loading
from balancer.config.excerpt.loading import load_again
from balancer.config.load import ALL_CHECKS, Inputs, Loaded, load_whole, parse
from balancer.config.schema.base import Base
from balancer.config.schema.file import File
from balancer.config.schema.routes import Route
from balancer.errors import ConfigError, Problem
from tests.support.running.tiers import scaled
from tests.support.samples.edited_sites import MAIN, SECTIONS, SHARED, Site, with_each_text

EDITS = 30  # of each site


def inputs_of(site: Site) -> Inputs:
    files = {name: text.encode() for name, text in sorted(site.files().items())}
    main = files.pop(MAIN)

    def included(pattern: str) -> list[tuple[str, bytes]]:
        return [(name, text) for name, text in files.items() if (name == SHARED) == (pattern == SHARED)]

    def folders(loaded: Loaded) -> list[Problem]:
        return [
            loaded.source.problem((*loaded.routes[route.name], "files", "root"), "is missing", warning=True)
            for route in loaded.config.routes
            if isinstance(route.action, model.FilesAction) and route.action.root == site.missing_folder
        ]

    return Inputs(main, MAIN, site.environ, included=included, secrets=lambda: site.secrets, further=folders)


def outcome(loaded: Loaded) -> tuple[object, ...]:
    source = loaded.source
    return loaded.warnings, loaded.config, loaded.disabled, loaded.missing_secrets, source.files, source.blank


def is_excerpt(loaded: Loaded) -> bool:
    return len(loaded.source.data().get("pools", ())) < len(loaded.config.pools) or bool(loaded.source.omitted_routes)


def tried(load: Callable[..., Loaded], *arguments: object) -> Loaded | list[Problem]:
    try:
        return load(*arguments)
    except ConfigError as error:
        return error.problems


def play(seed: int) -> list[str]:
    """Edit a site again and again. Returns how each edit was loaded."""
    rng = Random(seed)
    good, memo, ways = Site(rng), b"", []
    for number in range(EDITS + 1):
        site = deepcopy(good)
        for _ in range(rng.choice([1, 1, 1, 2]) if number else 0):
            site.edit(rng)
        inputs = inputs_of(site)
        expected, loaded = tried(load_whole, inputs), tried(load_again, inputs, memo)
        if isinstance(expected, list) or isinstance(loaded, list):
            assert number, expected
            assert loaded == expected, (seed, number)
            ways.append("refused")
            continue
        assert outcome(loaded) == outcome(expected), (seed, number)
        ways.append("excerpt" if is_excerpt(loaded) else "whole")
        memo = loaded.memo
        if not site.damage and site.secrets:
            good = site
    return ways[1:]


@pytest.mark.parametrize(
    "seeds",
    [
        range(4),
        pytest.param(range(4, scaled(120)), marks=[pytest.mark.full, pytest.mark.timeout(scaled(900))]),
    ],
    ids=str,
)
def test_random_edits_load_like_whole_files(seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loading, "PARTS_MIN", 0)
    ways = [way for seed in seeds for way in play(seed)]
    assert ways.count("excerpt") > len(ways) / 4
    assert ways.count("refused") > len(ways) / 10


def keys_of_schema(annotation: object, keys: set[str]) -> set[str]:
    if isinstance(annotation, type) and issubclass(annotation, Base):
        for name, field in annotation.model_fields.items():
            if (key := f"{annotation.__name__}.{name}") not in keys:
                keys.add(key)
                keys_of_schema(field.annotation, keys)
    for inner in get_args(annotation):
        keys_of_schema(inner, keys)
    return keys


def written_keys(value: object) -> Iterator[str]:
    if isinstance(value, Base):
        for name in value.model_fields_set & type(value).model_fields.keys():
            yield f"{type(value).__name__}.{name}"
            yield from written_keys(getattr(value, name))
    elif isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from written_keys(inner)


def usual_site() -> Site:
    site = Site(Random(0))
    site.listeners, site.sections = "{web: {bind: 8080, guarded_paths: refuse}}", set(SECTIONS[:3])
    return site


@pytest.mark.ci
def test_the_edits_write_each_key_of_the_schema_and_load_like_whole_files() -> None:
    """Add a new key to tests/support/samples/rare_keys.py."""
    memo = load_again(inputs_of(usual_site())).memo
    written: set[str] = set()
    for site in with_each_text(usual_site(), Random(0)):
        inputs = inputs_of(site)
        expected, loaded = tried(load_whole, inputs), tried(load_again, inputs, memo)
        if isinstance(expected, list) or isinstance(loaded, list):
            assert loaded == expected
        else:
            assert outcome(loaded) == outcome(expected)
            written.update(written_keys(parse(inputs).file))
    assert sorted(keys_of_schema(File, set()) - written) == []


@pytest.mark.ci
def test_a_check_of_one_part_finds_the_same_without_the_other_routes() -> None:
    checks = [each for each in CHECKS if each.scope is Scope.ONE_PART]
    for site in with_each_text(usual_site(), Random(0)):
        try:
            file, source, *_ = parse(inputs_of(site))
        except ConfigError:
            continue
        blank = [Route(name=each.name, respond={}) for each in file.routes]
        alone = [[*blank[:index], route, *blank[index + 1 :]] for index, route in enumerate(file.routes)]
        for check in checks:
            whole = set(check.run(file, source, ""))
            parts = (check.run(file.model_copy(update={"routes": each}), source, "") for each in alone) if whole else ()
            assert whole <= {problem for each in parts for problem in each}, check.run


def test_each_check_is_declared_and_one_without_a_scope_forces_a_whole_load(monkeypatch: pytest.MonkeyPatch) -> None:
    called = {value for name, value in vars(load_module).items() if name.startswith("check_")}
    assert called <= {each.run for each in ALL_CHECKS}
    memo, edited = load_again(large()).memo, large(pools={7: "{backends: [10.0.0.2:80]}"})
    assert is_excerpt(load_again(edited, memo))
    monkeypatch.setattr(loading, "ALL_CHECKS", (*ALL_CHECKS, Check(print)))
    assert not is_excerpt(load_again(edited, memo))


def test_a_new_route_is_compared_with_an_omitted_guard() -> None:
    guard = {5: "{name: r5, match: {hosts: [s5.test], path: /a}, pool: p5, allow: 10.0.0.0/8}"}
    memo = load_again(large(guard)).memo
    with pytest.raises(ConfigError, match="route `r5` protects"):
        load_again(large(guard | {30: "{name: rest, pool: p5}"}), memo)
    closed = large(guard | {30: "{name: rest, pool: p5, guarded_paths: refuse}"})
    assert is_excerpt(after(large(guard), closed))
    assert len(after(closed, large({30: "{name: rest, pool: p5, guarded_paths: refuse}"})).config.routes) == 31


def large(routes: dict[int, str] | None = None, pools: dict[int, str] | None = None, sites: int = 30) -> Inputs:
    usual_routes = {n: f"{{name: r{n}, match: {{hosts: [s{n}.test]}}, pool: p{n}}}" for n in range(sites)}
    usual_pools = dict.fromkeys(range(sites), "{backends: [10.0.0.1:80]}")
    text = "listeners: {web: {bind: 8080}}\nroutes:\n"
    text += "".join(f"  - {each}\n" for each in (usual_routes | (routes or {})).values())
    text += "pools:\n" + "".join(f"  p{n}: {each}\n" for n, each in (usual_pools | (pools or {})).items())
    return Inputs(text.encode(), MAIN, {})


def after(before: Inputs, edited: Inputs) -> Loaded:
    loaded = load_again(edited, load_again(before).memo)
    assert outcome(loaded) == outcome(load_whole(edited))
    return loaded


def test_an_edit_of_a_pool_loads_it_with_its_route_and_the_first_and_last_of_the_others() -> None:
    data = after(large(), large(pools={7: "{backends: [10.0.0.2:80]}"})).source.data()
    assert list(data["pools"]) == ["p0", "p7", "p29"]
    assert [route["name"] for route in data["routes"]] == ["r0", "r7", "r29"]


def test_the_warning_of_an_unchanged_pool_moves_with_its_line() -> None:
    empty = {20: "{backends: []}"}
    loaded = after(large(pools=empty), large(pools=empty | {7: "\n    backends:\n    - 10.0.0.2:80"}))
    assert is_excerpt(loaded)
    assert [(each.line, each.column, each.path) for each in loaded.warnings] == [(56, 19, "pools.p20.backends")]


def test_a_new_route_is_compared_with_the_omitted_ones() -> None:
    loaded = after(large(), large({5: "{name: r5, match: {hosts: [s5.test, s9.test]}, pool: p5}"}))
    assert is_excerpt(loaded)
    assert [each.path for each in loaded.warnings] == ["routes[5]"]


def test_a_listener_keeps_http2_for_the_last_pool_that_speaks_it() -> None:
    def site(*numbers: int) -> Inputs:
        inputs = large(pools=dict.fromkeys(numbers, "{backends: [10.0.0.1:80], protocol: http2}"))
        listeners = b"{inner: {bind: 8081, routes: [r5, r10, r15]}, web:"
        return inputs._replace(text=inputs.text.replace(b"{web:", listeners))

    loaded = after(site(2, 5, 10, 15, 20), site(2, 10, 20))
    assert is_excerpt(loaded)
    assert loaded.config.listeners[0].http2 is not None


def test_a_mirror_that_speaks_http2_does_not_stand_in_for_such_a_pool() -> None:
    route = "{{name: r{0}, match: {{hosts: [s{0}.test]}}, pool: p{0}, mirror: p{1}}}"
    routes = {5: route.format(5, 10), 10: route.format(10, 9), 15: route.format(15, 10)}
    pools = {10: "{backends: [10.0.0.1:80], protocol: http2}"}
    before = large(routes, pools)
    edited = before._replace(text=before.text.replace(b"s20.test", b"www.test"))
    assert after(before, edited).config.listeners[0].http2 is not None


def test_moved_pools_with_one_cookie_are_compared_in_their_new_order() -> None:
    pool = "{{backends: [{}], sticky: {{cookie: {}}}}}"
    servers = {10: "10.0.0.1:80", 11: "10.0.0.2:80", 12: "10.0.0.2:80, 10.0.0.3:80"}
    pools = {n: pool.format(servers.get(n, "10.0.0.9:80"), "shop" if n in servers else f"c{n}") for n in range(30)}
    before = large(pools=pools)
    lines = before.text.splitlines(keepends=True)
    lines[43], lines[44] = lines[44], lines[43]
    loaded = after(before, before._replace(text=b"".join(lines)))
    assert [each.path for each in loaded.warnings] == ["pools.p12.sticky.cookie"]


def test_a_small_file_has_no_memo_and_an_unreadable_memo_is_ignored() -> None:
    assert load_again(large(sites=1)).memo == b""
    assert not is_excerpt(load_again(large(), b"of another version"))


def test_a_large_configuration_is_encoded_without_its_defaults() -> None:
    inputs = large()
    whole, loaded = load_whole(inputs).config, load_again(inputs).config
    encoded = msgspec.msgpack.encode(loaded)
    assert msgspec.msgpack.decode(encoded, type=model.Config) == whole
    assert b"queue_timeout" not in encoded
