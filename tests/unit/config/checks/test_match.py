"""Checks of conditions, and the conversion of conditions."""

import pytest

from balancer.config.load import load
from balancer.config.model import Match
from balancer.errors import ConfigError, Problem


def text(match: str, conditions: str = "", more: str = "") -> bytes:
    return (
        f'listeners: {{web: {{bind: "127.0.0.1:80", limits: {{extra_methods: BAN}}}}}}\nconditions: {{{conditions}}}\n'
        f"routes: [{{name: a, match: {{{match}}}, respond: {{}}}}{more}]\n"
    ).encode()


def problems(match: str, conditions: str = "", more: str = "") -> list[Problem]:
    try:
        return load(text(match, conditions, more), "f.yaml", {}).warnings
    except ConfigError as error:
        return error.problems


@pytest.mark.parametrize(
    ("match", "path", "right"),
    [
        ("methods: [GET, BAN, PROPFIND]", "", ""),
        ("methods: GTE", "methods", "did you mean GET?"),
        ("methods: get", "methods", "did you mean GET?"),
        ("methods: TRACE", "methods", "is refused by the balancer"),
        ("methods: Label", "methods", "limits.extra_methods of a listener"),
        ("headers_regex: {X: '(?=a)'}", "headers_regex.X", "is not a regular expression of RE2"),
        ("headers_regex: {Host: a}", "headers_regex.Host", "match the host with hosts"),
        (
            "headers_regex: {User-Agent: bot|spider}",
            "headers_regex.User-Agent",
            "write, for example, `.*(bot|spider).*`",
        ),
        ("headers_regex: {X-Kind: bot|spider}", "", ""),
        ("cookies: {'a=b': c}", 'cookies["a=b"]', "write the part before the ="),
        ("values: {acme: b}", "values.acme", "has no value of the request; write, for example, {host}"),
        ("values: {$http_x: b}", 'values["$http_x"]', "write `{header.x}`"),
        ("values: {'{hots}': b}", 'values["{hots}"]', "did you mean {host}?"),
        ("values: {'{1}': b}", 'values["{1}"]', "known only after the route was found"),
        ("any: {path: /a}", "any", "instead of a list"),
        ("any: [{path: /a, client: 10.0.0.0/8}]", "any", "write a list item for each key"),
        ("any: [{path: /a}]", "", ""),
        ("prefix: /a", "prefix", "did you mean path_prefix?"),
        ("not: {}", "not", "is empty, so it matches every request"),
        ("any: [{path: /a}, {path: b}]", "any[1].path", "write `/b`"),
        ("any: [{path: /a}, {not: {methods: Label}}]", "any[1].not.methods", "limits.extra_methods"),
        ("path: [/a, '/b*']", "path[1]", "the * of `/b*` is an ordinary character"),
        ("path_prefix: '~* [.]php$'", "path_prefix", "is a pattern and no path; write path_regex: '(?i).*[.]php'"),
        ("path_prefix: '^~ /img/'", "path_prefix", "write path_prefix: /img/"),
        ("path: '= /a'", "path", "write path: /a"),
        ("path: '*.php'", "path", r"write path_regex: '.*\.php'"),
        ("path: /a/.*", "path", "compared character by character; write path_regex: '/a/.*'"),
        ("path_prefix: [/a.*, /$metadata]", "", ""),
        ("hosts: hosts.txt", "hosts", "write the hosts themselves, because nothing reads the file"),
        ("hosts: [example.md, '*.example.com']", "", ""),
        ("path: [/a, /b], path_prefix: /c", "path_prefix", "or write them into any"),
        ("conditions: internal", "conditions", "add it to `conditions` of the file"),
    ],
)
def test_a_mistake_in_conditions_is_explained(match: str, path: str, right: str) -> None:
    found = problems(match)
    assert [problem.path for problem in found] == ([f"routes[0].match.{path}"] if path else []), found
    assert right in "".join(problem.message for problem in found)


@pytest.mark.parametrize(
    ("match", "conditions", "path", "right"),
    [
        (
            "conditions: intern",
            "internal: {client: 10.0.0.0/8}",
            "routes[0].match.conditions",
            "did you mean internal?",
        ),
        (
            "conditions: a",
            "a: {not: {conditions: b}}, b: {any: [{path: /}, {conditions: a}]}",
            "conditions.a",
            "a -> b -> a",
        ),
        ("conditions: a", "a: {conditions: a}", "conditions.a", "contains itself (a -> a)"),
        ("conditions: a", "a: {path: x}", "conditions.a.path", "write `/x`"),
        ("conditions: a", "a: {methods: Label}", "conditions.a.methods", "limits.extra_methods"),
        ("path: /", "a: {path: /x}", "conditions.a", "nothing uses this condition"),
    ],
)
def test_a_mistake_in_named_conditions_is_explained(match: str, conditions: str, path: str, right: str) -> None:
    found = problems(match, conditions)
    assert path in [problem.path for problem in found]
    assert right in "".join(problem.message for problem in found)


def test_a_small_file_cannot_expand_into_huge_conditions() -> None:
    doubling = ", ".join(
        f"c{level}: {{any: [{{conditions: c{level - 1}}}, {{conditions: c{level - 1}}}]}}" for level in range(1, 15)
    )
    routes = "".join(
        f", {{name: r{index}, match: {{path: /{index}, conditions: c14}}, respond: {{}}}}" for index in range(50)
    )
    found = problems("path: /", f"c0: {{client: 10.0.0.0/8}}, {doubling}", routes)
    assert [problem.path for problem in found] == ["conditions"]
    assert "more than 1,000,000 conditions" in found[0].message
    chain = ", ".join(f"c{level}: {{conditions: c{level + 1}}}" for level in range(1000))
    assert "through more than 16 names" in problems("conditions: c0", f"{chain}, c1000: {{path: /x}}")[0].message


def converted(match: str, conditions: str = "") -> Match:
    return load(text(match, conditions), "f.yaml", {}).config.routes[0].match


def test_named_conditions_become_a_part_of_the_route() -> None:
    shop = "{hosts: [a.b], path_regex: '/(x.*)', headers: {X-A: '1', X-B: '2'}, conditions: site}"
    named = f"shop: {shop}, site: {{client: 10.0.0.0/8}}"
    assert converted("conditions: shop, headers: {x-b: '3'}, hosts: [c.d]", named) == Match(
        hosts=("c.d",),
        path_regex="/(x.*)",
        headers={"x-a": "1", "x-b": "3"},
        client=("10.0.0.0/8",),
        any=((Match(hosts=("a.b",), headers={"x-b": "2"}),),),
    )


def test_a_list_of_paths_becomes_a_group_of_alternatives() -> None:
    assert converted("path: [/a]") == Match(path="/a")
    assert converted("path_prefix: [/a, /b], not: {path: /a/x}") == Match(
        any=((Match(path_prefix="/a"), Match(path_prefix="/b")),), none=(Match(path="/a/x"),)
    )


def test_texts_can_use_the_regex_groups_of_a_named_condition() -> None:
    named = "blog: {path_regex: '/blog/([0-9]+)'}"
    routes = "".join(
        f", {{name: {name}, match: {{conditions: blog, methods: {method}}}, redirect: '/{{{group}}}'}}"
        for name, method, group in (("b", "GET", 1), ("c", "POST", 2))
    )
    found = problems("path: /x", named, routes)
    assert [problem.path for problem in found] == ["routes[2].redirect"]
    assert "`{2}` is unknown" in found[0].message


@pytest.mark.parametrize(
    ("pattern", "advice"),
    [
        (r"/\.git", r".*/\.git.*"),
        (r".*/\.git", r".*/\.git.*"),
        (r"/\.git.*", r".*/\.git.*"),
        ("(?i)/(wp-admin|phpmyadmin)", "(?i).*/(wp-admin|phpmyadmin).*"),
        *((whole, "") for whole in (r".*/\.git.*", r"^/\.git$", r"/uploads/.*\.php", "/admin(/.*)?")),
    ],
)
def test_a_guard_with_a_pattern_that_was_written_to_search_gets_a_warning(pattern: str, advice: str) -> None:
    match = f"path_regex: '{pattern}'"
    assert not problems(match)
    for own, named in ((match, ""), ("conditions: c", f"c: {{any: [{{{match}}}]}}")):
        for guard in ("respond: {status: 403}", "respond: {}, allow: 10.0.0.0/8"):
            found = problems("path: /a", named, f", {{name: b, match: {{{own}}}, {guard}}}")
            assert [f"write `{advice}`" in each.message for each in found] == ([True] if advice else [])
