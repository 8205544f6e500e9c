"""The keys for the queue: `priority` of a route, and `fair_by` and `respect_retry_after` of a pool."""

from balancer.config.load import load
from balancer.errors import ConfigError, Problem
from tests.support.running.rows import failing

LIMITED = 'backends: [{address: "a:1", max_connections: 1}]'
UNLIMITED = 'backends: ["a:1"]'


def problems(route: str, pool: str, listener: str = "") -> list[Problem]:
    file = f'listeners: {{web: {{bind: "127.0.0.1:80", {listener}}}}}\npools: {{app: {{{pool}}}}}\n'
    file += "" if listener else f"routes: [{{name: all, pool: app, {route}}}]\n"
    try:
        return list(load(file.encode(), "f.yaml", {}).warnings)
    except ConfigError as error:
        return error.problems


def test_keys_that_work_have_no_problems() -> None:
    rows = [
        ("priority: -9", LIMITED),
        ("priority: 1", 'backends: ["a:1"], fair_by: "{client}", adaptive_concurrency: true'),
        ("priority: 1", 'backends: ["a:1"], fair_by: "{client}", strategy: adaptive'),
        ("priority: +9", f'{LIMITED}, fair_by: "{{client}} {{user}}"'),
        ('priority: "{header.X-Priority}"', f"{UNLIMITED}, respect_retry_after: 1m"),
        ('priority: "{1}", match: {path_regex: "/([0-9])/.*"}', LIMITED),
    ]
    assert [(row, found) for row in rows if (found := problems(*row))] == []


def test_each_mistake_is_one_problem_with_advice() -> None:
    def check(row: tuple[tuple[str, ...], bool, str]) -> None:
        keys, warning, advice = row
        [problem] = problems(*keys)
        assert (problem.warning, advice in problem.message) == (warning, True), problem

    rows: list[tuple[tuple[str, ...], bool, str]] = [
        (("priority: 10", LIMITED), False, "from -9 (last) to 9 (first)"),
        (("priority: high", LIMITED), False, "from -9 (last) to 9 (first)"),
        (('priority: "{cleint}"', LIMITED), False, "did you mean {client}?"),
        (("priority: 1", UNLIMITED), True, "set their max_connections"),
        (("priority: 1", f"{UNLIMITED}, strategy: adaptive, adaptive_concurrency: false"), True, "never full"),
        (("priority: 1", f"{LIMITED}, queue_timeout: off"), True, "queue_timeout is off"),
        (("", f"{LIMITED}, fair_by: client"), False, 'such as "{client}"'),
        (("", f"{LIMITED}, fair_by: $remote_addr"), False, "write {client}"),
        (("", f'{UNLIMITED}, fair_by: "{{client}}"'), True, "set their max_connections"),
        (("", f"{LIMITED}, respect_retry_after: 2h"), False, "1s to 1h"),
        (("", f'{LIMITED}, fair_by: "{{user}}"', "tcp: app"), False, "only has the values {client} and {host}"),
        (
            ("", 'backends: ["a:1"], fair_by: "{client}", strategy: adaptive', "tcp: app"),
            True,
            "set their max_connections",
        ),
        (("", f"{LIMITED}, respect_retry_after: 1m", "tcp: app"), True, "only gets TCP connections"),
    ]
    assert failing(check, rows) == []


def test_a_value_without_quotes_gets_advice() -> None:
    assert 'write "{client}" in quotes' in problems("", f"{LIMITED}, fair_by: {{client}}")[-1].message
    assert "quotes" not in problems("", f"{LIMITED}, fair_by: ")[-1].message


def test_the_error_for_a_wrong_priority_explains_both_queue_order_and_route_order() -> None:
    """In Traefik, `priority` decides which route matches."""
    for keys in (("priority: 100", LIMITED), ("", f"{LIMITED}, priority: 1")):
        [problem] = problems(*keys)
        assert "place in a queue" in problem.message
        assert "first match" in problem.message
