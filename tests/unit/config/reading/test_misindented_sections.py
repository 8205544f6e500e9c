"""Sections that are indented too far: each causes one problem, and the rest of the file is still checked."""

from textwrap import dedent

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError


def found(text: str) -> list[tuple[int, int, str, str]]:
    with pytest.raises(ConfigError) as caught:
        load(dedent(text).strip("\n").encode(), "f.yaml", {})
    return [(problem.line, problem.column, problem.path, problem.message) for problem in caught.value.problems]


def test_routes_indented_below_listeners_are_reported() -> None:
    text = """
        listeners:
          web: {bind: "127.0.0.1:8080"}
          routes:
            - {name: all, pool: app}
        pools:
          app: {backends: ["127.0.0.1:9001"]}
        """
    assert found(text) == [
        (3, 3, "listeners.routes", "is indented too far; `routes` belongs to the left margin, as `listeners` does")
    ]


def test_the_content_of_sections_indented_too_far_is_still_checked() -> None:
    text = """
        listeners:
          web:
            bind: "127.0.0.1:8080"
            routes:
              - {name: all, pool: app, timeout: 5}
            pools:
              app: {backends: ["127.0.0.1:9001"]}
        """
    assert [(line, path) for line, _, path, _ in found(text)] == [
        (5, "listeners.web.routes[0].timeout"),
        (6, "listeners.web.pools"),
    ]


def test_listeners_indented_too_far_are_reported() -> None:
    text = """
        log:
          level: info
          listeners:
            web: {bind: "127.0.0.1:8080"}
        routes: [{name: all, respond: {}}]
        """
    assert [(line, path) for line, _, path, _ in found(text)] == [(3, "log.listeners")]


def test_entries_that_are_not_indented_enough_are_reported() -> None:
    text = """
        listeners:
          web:
          bind: "127.0.0.1:8080"
          half_close: allow
          other: {bind: "127.0.0.1:8081"}
        routes:
        - {name: all, pool: app, timeout: 5}
        pools:
        app:
          backends: ["127.0.0.1:9001"]
        log: {level: info}
        """
    assert [(line, column, path) for line, column, path, _ in found(text)] == [
        (3, 3, "listeners.bind"),
        (7, 35, "routes[0].timeout"),
        (9, 1, "app"),
    ]
    assert "it belongs to `pools`, so write two more spaces before it" in found(text)[2][3]


def test_the_section_after_an_empty_section_is_not_reported_as_misindented() -> None:
    text = """
        listeners: {web: {bind: "127.0.0.1:8080"}}
        pools:
        routes: [{name: all, respond: {}}]
        """
    assert [path for _, _, path, _ in found(text)] == ["pools"]


@pytest.mark.parametrize(
    "text",
    [
        """
        listeners: {pools: {bind: {address: "127.0.0.1:80"}}, routes: {bind: "127.0.0.1:81"}}
        routes: [{name: all, respond: {}}]
        """,
        """
        listeners: {web: {bind: "127.0.0.1:80", routes: [all]}}
        routes: [{name: all, pool: listeners}]
        pools: {listeners: {timeouts: {connect: 1s}, backends: ["a:1"]}}
        """,
    ],
)
def test_keys_with_the_name_of_a_section_are_valid_in_other_places(text: str) -> None:
    load(dedent(text).encode(), "f.yaml", {})
