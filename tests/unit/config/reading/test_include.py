"""`include`: one file per site, and problems that name the file in which they are."""

import pytest

from balancer.config.load import Loaded, load
from balancer.config.reading import include
from balancer.config.reading.files import Found
from balancer.errors import ConfigError, Problem

MAIN = """
listeners: {web: {bind: "127.0.0.1:80"}}
include: sites/*
routes:
  - {name: rest, pool: web}
pools: {web: {backends: ["a:1"]}}
"""


def site(name: str, *, pool: str = "") -> bytes:
    return (
        f"routes:\n  - {{name: {name}, match: {{hosts: [{name}.example]}}, pool: {pool or name}}}\n"
        f'pools:\n  {name}: {{backends: ["{name}:1"]}}\n'
    ).encode()


def loaded(main: str, **sites: bytes) -> Loaded:
    """Load the main file `main`. `sites` are the included files. `sites/*` matches all of them, `sites/NAME` one."""

    def read(pattern: str) -> list[Found]:
        names = sites if pattern == "sites/*" else [pattern.removeprefix("sites/")]
        return [(f"sites/{name}", sites[name]) for name in names if name in sites]

    return load(main.encode(), "main.yaml", {"ONE": "sites/one"}, included=read)


def problems(main: str, **sites: bytes) -> list[Problem]:
    try:
        return loaded(main, **sites).warnings
    except ConfigError as error:
        return error.problems


def test_routes_of_included_files_come_at_the_position_of_include() -> None:
    found = loaded(MAIN, one=site("one"), two=site("two"))
    assert found.warnings == []
    assert [route.name for route in found.config.routes] == ["one", "two", "rest"]
    assert [pool.name for pool in found.config.pools] == ["web", "one", "two"]
    assert found.config.listeners[0].routes == ("one", "two", "rest")
    main = MAIN.replace("include: sites/*\n", "").replace("rest, pool", "rest, match: {path: /x}, pool")
    later = loaded(main + 'include: [sites/two, "${ONE}"]\n', one=site("one"), two=site("two"))
    assert [route.name for route in later.config.routes] == ["rest", "two", "one"]


def test_a_site_can_have_the_headers_of_its_host() -> None:
    headers = b'hosts: {one.example: {headers: {response: {set: {A: "1"}}}}}\n'
    found = loaded(MAIN, one=headers + site("one"), two=site("two"))
    assert found.warnings == []
    assert list(found.config.listeners[0].hosts) == ["one.example"]
    (problem,) = problems(MAIN, one=headers + site("one"), two=headers + site("two"))
    assert "there is a host `one.example` in line 1 of sites/one" in problem.message


def test_the_warning_for_a_route_that_hides_included_sites_suggests_moving_include() -> None:
    main = MAIN.replace("include: sites/*\n", "") + "include: sites/*\n"
    (problem,) = problems(main, one=site("one"))
    assert (problem.file, problem.path, problem.warning) == ("main.yaml", "routes[0]", True)
    assert "come first if `include` is above `routes`" in problem.message


def test_the_warning_for_a_site_that_hides_a_main_route_suggests_moving_include() -> None:
    main = MAIN.replace(
        "name: rest, pool: web", "name: maintenance, match: {hosts: [one.example]}, respond: {status: 503}"
    )
    problem = next(one for one in problems(main, one=site("one")) if one.file == "sites/one")
    assert "`one` takes every request of `maintenance`" in problem.message
    assert "routes of main.yaml come first if `include` is below `routes`" in problem.message


def test_the_warning_for_a_site_that_hides_another_site_explains_the_file_order() -> None:
    second = site("two").replace(b"two.example", b"one.example")
    (problem,) = problems(MAIN, one=site("one"), two=second)
    assert "in the order of `include`, and by the names of the files" in problem.message


def test_keys_of_other_products_in_an_included_file_have_a_hint() -> None:
    found = problems(MAIN, one=b"server_name: a.example\nupstream: {}\n")
    assert [problem.message for problem in found] == [
        "unknown key `server_name`; nginx's server_name is match.hosts of a route here",
        "unknown key `upstream`; nginx's upstream is a pool (below pools) here",
    ]


def test_a_section_may_exist_only_in_included_files() -> None:
    found = loaded("include: sites/*", one=site("one") + b'listeners: {web: {bind: "127.0.0.1:80"}}', two=site("two"))
    assert [route.name for route in found.config.routes] == ["one", "two"]
    assert [listener.name for listener in found.config.listeners] == ["web"]


def test_a_problem_in_an_included_file_has_the_name_and_line_of_that_file() -> None:
    wrong = site("two", pool="tow").replace(b'"two:1"', b"two")
    found = problems(MAIN.replace("pool: web}", "pool: wbe}"), one=site("one"), two=wrong)
    assert [(one.file, one.line, one.path) for one in found if not one.warning] == [
        ("main.yaml", 5, "routes[0].pool"),
        ("sites/two", 2, "routes[0].pool"),
        ("sites/two", 4, "pools.two.backends[0]"),
    ]


@pytest.mark.parametrize(
    ("second", "path", "right"),
    [
        (site("one"), "pools.one", "there is a pool `one` in line 4 of sites/one; rename one of the two"),
        (b"routes: [{name: rest, pool: web}]", "routes[0].name", "there is a route `rest` in line 1 of sites/two"),
        (b"listeners: {web: {bind: '127.0.0.1:81'}}", "listeners.web", "a listener `web` in line 2 of main.yaml"),
        (b"listeners: {new: {bind: '127.0.0.1:80'}}", "listeners.new.bind", "by listener web in line 2 of main.yaml"),
        (b"workers: 2", "workers", "workers belongs to the main file, main.yaml"),
        (b"include: x", "include", "only the main file, main.yaml, can include others"),
        (b"route: []", "route", "did you mean routes?"),
        (b"pools: []", "pools", "must be a mapping of names"),
        (b"routes:", "routes", "must be a list of routes"),
        (b"- a", "(file)", "is no mapping"),
        (b"a: [", "(file)", "check the indentation"),
    ],
)
def test_conflicts_between_included_files_are_found(second: bytes, path: str, right: str) -> None:
    found = problems(MAIN, one=site("one"), two=second)
    assert any(one.path == path and right in one.message for one in found), [str(one) for one in found]


def test_a_pattern_without_files_is_a_warning_and_an_empty_file_is_valid() -> None:
    (problem,) = problems(MAIN)
    assert (problem.path, problem.warning, problem.message) == ("include", True, "`sites/*` matches no file")
    assert problems(MAIN, one=b"# switched off\n", two=b"") == []


@pytest.mark.parametrize(
    ("bound", "right"), [("FILES_MAX", "2 files"), ("BYTES_MAX", "bytes together"), ("NODES_MAX", "values in all")]
)
def test_the_total_size_of_included_files_is_limited(bound: str, right: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(include, bound, 2)
    found = problems(MAIN, one=site("one"), two=site("two"), three=site("three"))
    assert [(one.path, right in one.message) for one in found] == [("include", True)]


def test_a_site_has_its_own_conditions_and_lookup_tables() -> None:
    own = (
        "conditions: {office: {client: 10.0.0.0/8}}\nmaps: {kind: {of: '{path}', values: {/a: b}}}\n"
        "routes: [{name: a, match: {conditions: office, path: /a}, redirect: '/{map.kind}'}]\n"
    )
    config = loaded(MAIN, one=own.encode()).config
    assert config.routes[0].match.client == ("10.0.0.0/8",)
    assert list(config.listeners[0].maps) == ["kind"]
    (problem, *_) = problems(MAIN, one=own.encode(), two=b"maps: {kind: {of: '{path}', values: {/a: b}}}")
    assert "there is a lookup table `kind` in line 2 of sites/one" in problem.message


def test_only_the_pools_of_a_shared_configuration_are_marked_as_shared() -> None:
    main = MAIN.replace("include: sites/*", "include: [sites/one, cluster:site]")
    main += "admin: {token_file: /token}\ncoordination: {etcd: {endpoints: ['http://127.0.0.1:2379']}}\n"
    files = {"sites/one": site("one"), "cluster:site": site("two")}
    config = load(main.encode(), "main.yaml", {}, included=lambda pattern: [(pattern, files[pattern])]).config
    assert config.shared_pools == {"two"}
