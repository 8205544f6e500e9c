"""Checks of lookup tables, and of the texts that use them."""

import pytest

from balancer.config import model
from balancer.config.diff import difference
from balancer.config.load import load
from balancer.errors import ConfigError, Problem

USED = "respond: {headers: {X: '{map.t}'}}"


def problems(maps: str, route: str = USED) -> list[Problem]:
    text = f'listeners: {{web: {{bind: "127.0.0.1:80"}}}}\nmaps: {{{maps}}}\nroutes: [{{name: a, {route}}}]\n'
    try:
        return load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        return error.problems


@pytest.mark.parametrize(
    ("table", "path", "right"),
    [
        ("of: '{host}', values: {a: b}", "", ""),
        ("of: '{header.Upgrade}', values: {'': close}, default: upgrade", "", ""),
        ("of: $host, values: {a: b}", "of", "write `{host}`"),
        ("of: host, values: {a: b}", "of", "has no value of the request"),
        ("of: '{1}', values: {a: b}", "of", "is no value of the request"),
        ("values: {a: b}", "of", "is missing"),
        ("of: '{host}'", "", "its result is always the default"),
        ("of: '{host}', values: {a: b, A: c}", "values.A", "is the same text as `a`"),
        ("of: '{host}', values: {default: c}", "values.default", "write default beside values"),
        ("of: '{host}', values: {'~^a$': c}", 'values["~^a$"]', "write `a` into values_regex"),
        ("of: '{host}', values: {'~*a|b': c}", 'values["~*a|b"]', "write `(?i).*(?:a|b).*` into values_regex"),
        ("of: '{host}', values: {a: '{hots}'}", "values.a", "did you mean {host}?"),
        ("of: '{host}', values_regex: {'(a': b}", 'values_regex["(a"]', "is not a regular expression"),
        ("of: '{host}', values_regex: {'(a)': '{1}{host}'}", "", ""),
        ("of: '{header.User-Agent}', values_regex: {bot: b}", "values_regex.bot", "write, for example, `.*(bot).*`"),
        ("of: '{map.t}', values: {a: b}", "", "contains itself (t -> t)"),
        ("of: '{host}', values: {a: '{map.u}'}", "values.a", "there is no lookup table `u`"),
    ],
)
def test_a_mistake_in_a_table_is_explained(table: str, path: str, right: str) -> None:
    found = problems(f"t: {{{table}}}")
    assert [problem.path for problem in found] == ([f"maps.t.{path}".rstrip(".")] if right else []), found
    assert right in "".join(problem.message for problem in found)


def test_many_patterns_that_begin_alike_cause_a_warning() -> None:
    patterns = ", ".join(f".*a{index}: b" for index in range(101))
    (problem,) = problems(f"t: {{of: '{{host}}', values_regex: {{{patterns}}}}}")
    assert "has 101 patterns that begin alike" in problem.message
    assert problem.warning


@pytest.mark.parametrize(
    ("route", "path"),
    [
        ("match: {values: {'{map.tt}': a}}, redirect: '/{map.t}'", 'routes[0].match.values["{map.tt}"]'),
        ("headers: {response: {set: {X: '{map.tt} {map.t}'}}}, respond: {}", "routes[0].headers.response.set.X"),
    ],
)
def test_an_unknown_lookup_table_is_an_error_wherever_it_is_used(route: str, path: str) -> None:
    (problem,) = problems("t: {of: '{host}', values: {a: b}}", route)
    assert (problem.path, problem.warning) == (path, False)
    assert "there is no lookup table `tt`; did you mean t?" in problem.message


def test_a_lookup_table_that_no_text_uses_causes_a_warning() -> None:
    (problem,) = problems("t: {of: '{host}', values: {a: b}}", "respond: {}")
    assert (problem.path, problem.warning) == ("maps.t", True)


def test_a_lookup_table_for_redirects_needs_paths_or_urls_as_results() -> None:
    condition = "match: {values: {'{map.t}': '*'}}, redirect: '{map.t}'"
    assert problems("t: {of: '{path}', values: {/a: /b, /c: 'https://a.b{target}'}}", condition) == []
    (problem,) = problems("t: {of: '{path}', values: {/a: b}}", condition)
    assert "`b` is no target for the redirect of route `a`" in problem.message
    (problem,) = problems("t: {of: '{path}', values: {/a: /b}}", "redirect: '{map.t}'")
    assert (problem.path, problem.warning) == ("routes[0].redirect", True)
    assert 'add match: {values: {"{map.t}": "*"}}' in problem.message


def test_a_nested_lookup_table_for_redirects_needs_paths_or_urls_as_results() -> None:
    condition = "match: {values: {'{map.t}': '*'}}, redirect: '{map.t}'"
    inner = "u: {of: '{path}', values: {/a: /b}, default: '{query.next}'}"
    (problem,) = problems(f"t: {{of: '{{host}}', values: {{a: '{{map.u}}'}}}}, {inner}", condition)
    assert (problem.path, problem.warning) == ("maps.u.default", False)
    assert "`{query.next}` is no target for the redirect of route `a`" in problem.message


def test_the_changes_of_a_reload_name_each_changed_table_once() -> None:
    def config(maps: str) -> model.Config:
        listeners = '{web: {bind: "127.0.0.1:80"}, more: {bind: "127.0.0.1:81"}}'
        text = f"listeners: {listeners}\nmaps: {{{maps}}}\nroutes: [{{name: a, respond: {{}}}}]\n"
        return load(text.encode(), "f.yaml", {}).config

    old = config("a: {of: '{host}', values: {x: y}}, b: {of: '{host}', values: {x: y}}")
    new = config("b: {of: '{host}', values: {x: z}}, c: {of: '{host}', values: {x: y}}")
    assert difference(old, new).changes == (
        "lookup table a: removed",
        "lookup table b: gives other results",
        "lookup table c: new",
    )


def test_too_many_patterns_are_refused(monkeypatch) -> None:
    monkeypatch.setattr("balancer.config.checks.tables.PATTERNS_MAX", 1)
    (problem,) = problems("t: {of: '{host}', values_regex: {a: b, c: d}}")
    assert "has 2 patterns, and at most 1 are possible" in problem.message
    assert not problem.warning
