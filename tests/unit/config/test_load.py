"""The loader reports all problems of a file at once, each at its place, and returns the settings of a valid file."""

from pathlib import Path
from textwrap import dedent

import pytest

from balancer.config import model
from balancer.config.load import Loaded, load
from balancer.config.reading import yaml_nodes
from balancer.errors import ConfigError, Problem

MINIMAL = """
    listeners: {web: {bind: "127.0.0.1:8080"}}
    routes: [{name: all, pool: app}]
    pools: {app: {backends: ["127.0.0.1:9001"]}}
"""


def loaded(text: str, **environ: str) -> Loaded:
    return load(dedent(text).encode(), "f.yaml", environ, cores=3)


def problems(text: str, **environ: str) -> list[Problem]:
    """The problems of a file that cannot be used."""
    with pytest.raises(ConfigError) as caught:
        loaded(text, **environ)
    return caught.value.problems


def only(text: str, **environ: str) -> Problem:
    """The only problem of a file."""
    found = problems(text, **environ)
    assert len(found) == 1, [str(problem) for problem in found]
    return found[0]


def test_twelve_mistakes_cause_exactly_twelve_errors_with_their_lines() -> None:
    file = Path(__file__).with_name("twelve_mistakes.yaml")
    with pytest.raises(ConfigError) as caught:
        load(file.read_bytes(), file.name, {})
    found = [(problem.line, problem.column, problem.path) for problem in caught.value.problems]
    assert found == [
        (2, 1, "worker"),
        (3, 14, "log.level"),
        (4, 17, "shutdown_grace"),
        (6, 9, "admin.bind"),
        (11, 11, "listeners.other.bind"),
        (12, 23, "listeners.other.http10_keepalive"),
        (15, 21, "routes[0].match.hosts[0]"),
        (16, 11, "routes[0].pool"),
        (20, 5, "routes[1].redirect"),
        (25, 15, "pools.app.strategy"),
        (28, 28, "pools.app.backends[1].address"),
        (29, 21, "pools.app.backends_from.dns"),
    ]
    rights = [
        "did you mean workers?",
        "possible here: debug, info, warning, error",
        "write 30s",
        "token_file is required",
        "already bound by listener web in line 9",
        "write true",
        "write `api.example.com`",
        "did you mean app?",
        "keep one of the two",
        "did you mean weighted?",
        "has no port",
        "write srv:NAME as the address of a backend",
    ]
    for problem, right in zip(caught.value.problems, rights, strict=True):
        assert right in problem.message
        assert not problem.warning


def test_a_minimal_file_has_the_defaults_of_the_model() -> None:
    config = loaded(MINIMAL).config
    expected = model.Config(
        admin=model.Admin(bind=model.Bind(host="127.0.0.1", port=9901)),
        listeners=(model.Listener(name="web", bind=(model.Bind(host="127.0.0.1", port=8080),), routes=("all",)),),
        routes=(model.Route(name="all", action=model.PoolAction(pool="app")),),
        pools=(
            model.Pool(
                name="app",
                strategy_is_default=True,
                backends=(model.Backend(name="127.0.0.1:9001", host="127.0.0.1", port=9001),),
            ),
        ),
    )
    assert config == expected


def test_a_minimal_file_gives_no_warnings() -> None:
    assert loaded(MINIMAL).warnings == []


def test_warnings_do_not_refuse_a_file() -> None:
    result = loaded(MINIMAL + "    workers: auto\n" + "    log: {access: ./a.log}\n")
    assert result.config.workers == 3
    unused = loaded(
        """
        listeners: {web: {bind: "127.0.0.1:8080"}}
        routes: [{name: all, pool: app}]
        pools: {app: {backends: ["127.0.0.1:9001"]}, spare: {backends: ["127.0.0.1:9002"]}}
        """
    )
    assert [(problem.warning, problem.path) for problem in unused.warnings] == [(True, "pools.spare")]


@pytest.mark.parametrize("text", ["- a", "just text", "5"])
def test_a_file_that_is_not_a_mapping_is_refused(text: str) -> None:
    assert "must be a mapping" in only(text).message


def test_the_error_of_a_missing_section_shows_an_example() -> None:
    found = problems("workers: 1")
    assert [problem.path for problem in found] == ["listeners"]
    assert 'listeners: {web: {bind: "0.0.0.0:8080", pool: app}}' in found[0].message


def test_the_error_for_a_missing_key_shows_an_example_value() -> None:
    found = problems(MINIMAL.replace('"127.0.0.1:8080"', '"127.0.0.1:8080", cors: {max_age: 1s}'))
    assert "such as https://app.example; write, for example, origins: https://app.example" in found[0].message


def test_the_error_for_a_missing_key_shows_the_position_of_its_section() -> None:
    problem = only(MINIMAL.replace('{bind: "127.0.0.1:8080"}', "\n      {tls: {certificates: [{cert: a, key: b}]}}"))
    assert problem.path == "listeners.web.bind"
    assert problem.line == 2


@pytest.mark.parametrize("value", ["", "~", "null", "Null"])
def test_a_key_without_a_value_is_refused(value: str) -> None:
    problem = only(MINIMAL + f"    workers: {value}\n")
    assert (problem.path, problem.line) == ("workers", 5)
    assert "has no value" in problem.message


def test_an_empty_section_is_refused_too() -> None:
    assert "has no value" in only(MINIMAL + "    log:\n").message


@pytest.mark.parametrize(
    ("key", "value", "right"),
    [
        ("workers", "[1]", "a list is here instead of one value"),
        ("workers", "{a: 1}", "a mapping is here instead of one value"),
        ("workers", "0", "write 1 to 256"),
        ("workers", "257", "out of range"),
        ("workers", "'0'", "write 1 to 256"),
        ("workers", "two", "write auto, or a number from 1 to 256"),
        ("log", "[a]", "a list is here instead of a mapping of keys; its keys are level, format, access"),
        ("admin", "text", "`text` is here instead of a mapping"),
        ("admin", "true", "write {} for all its defaults"),
        ("log", "off", "remove the key"),
        ("max_connections", "0", "write off, or 1 to"),
        ("shutdown_grace", "0s", "could mean none or no limit"),
        ("shutdown_grace", "off", "cannot be off"),
        ("shutdown_grace", "25h", "out of range"),
        ("log: {access", "nowhere}", "./access.log"),
        ("admin: {hosts", "a}", "write [a]"),
        ("admin: {hosts", "{a: b}}", "write [...]"),
        ("via", "a b", "not a header name"),
        ("user", "a b", "account"),
        ("runtime_dir", "''", "not the path of a file"),
        ("coordination", "{etcd: {}}", "http://10.0.0.9:2379"),
        ("coordination", "{etcd: {endpoints: []}}", "at least one address"),
        ("coordination", '{etcd: {endpoints: ["etcd://10.0.0.9:2379"]}}', "with https:// for TLS"),
        ("coordination", '{etcd: {endpoints: ["http://a:b@10.0.0.9:2379"]}}', "write `user` and `password_file`"),
        ("coordination", '{etcd: {endpoints: ["10.0.0.9:2379"]}}', "write, for example, http://10.0.0.9:2379"),
        ("coordination", '{etcd: {endpoints: ["http://10.0.0.9"]}}', "has no port"),
        ("coordination", "{embedded: {name: n1, members: {n1: x}, data_dir: d}}", "port"),
        ("coordination", '{embedded: {name: n1, members: "a:1", data_dir: d}}', "write [a:1]"),
        ("coordination", "{}", "is empty; write embedded"),
        ("watch", "enabled", "write true"),
    ],
)
def test_the_error_for_a_wrong_value_shows_a_correct_value(key: str, value: str, right: str) -> None:
    assert right in only(MINIMAL + f"    {key}: {value}\n").message


def test_quoted_numbers_and_booleans_are_accepted() -> None:
    """Helm and other programs put numbers and booleans into quotes."""
    text = MINIMAL.replace("{app: {", '{app: {retry: {attempts: "3"}, max_idle_: 1, ').replace("max_idle_: 1, ", "")
    config = loaded(text + "    workers: \"2\"\n    watch: 'true'\n    max_connections: 1e+06\n").config
    assert (config.workers, config.watch, config.max_connections) == (2, True, 1_000_000)
    assert config.pools[0].retry == model.Retry(attempts=3)


@pytest.mark.parametrize("off", ["off", "false", '"false"', "Off"])
def test_all_forms_of_off_that_programs_write_are_accepted(off: str) -> None:
    """YAML 1.1 reads `off` as a boolean, so programs for YAML 1.1 write `false` instead."""
    sections = f"retry: {off}, outlier_detection: {off}, health_check: {off}, queue_timeout: {off}, "
    text = MINIMAL.replace("{app: {", f"{{app: {{{sections}").replace("pool: app", f"pool: app, timeout: {off}")
    config = loaded(text + f"    via: {off}\n    max_connections: {off}\n    log: {{access: {off}}}\n").config
    pool = config.pools[0]
    assert (pool.retry, pool.outlier_detection, pool.health_check, pool.queue_timeout) == (None, None, None, None)
    assert (config.via, config.max_connections, config.log.access) == (None, None, "off")
    assert config.routes[0].timeout is None


@pytest.mark.parametrize("word", ["no", "none", "disabled", "unlimited", "-1"])
def test_the_error_for_a_synonym_of_off_recommends_off(word: str) -> None:
    assert only(MINIMAL + f"    max_connections: {word}\n").message == f"`{word}` is not possible; write off"


def test_words_can_have_capital_letters_and_numbers_can_have_yaml_tags() -> None:
    config = loaded(
        MINIMAL.replace("{app: {", "{app: {strategy: Random, ") + "    log: {level: INFO}\n    workers: !!int '2'\n"
    )
    assert (config.config.pools[0].strategy, config.config.log.level, config.config.workers) == ("random", "info", 2)


def test_a_section_that_is_only_switched_on_has_its_defaults() -> None:
    config = loaded(MINIMAL.replace("{app: {", "{app: {retry: true, outlier_detection: on, ")).config
    assert config.pools[0].retry == model.Retry()
    assert config.pools[0].outlier_detection == model.OutlierDetection()


@pytest.mark.parametrize("sign", [">", "|", ">+", "|+"])
def test_only_a_body_keeps_the_line_break_at_the_end_of_a_block(sign: str) -> None:
    text = f"""
listeners: {{web: {{bind: "127.0.0.1:8080"}}}}
routes:
  - name: {sign}
      all
    respond:
      body: |
        hello
    headers: {{response: {{set: {{X: "1"}}}}}}
    match:
      headers:
        A: {sign}
          default-src 'self';

"""
    route = load(text.encode(), "f", {}).config.routes[0]
    assert (route.name, route.match.headers) == ("all", {"a": "default-src 'self';"})
    assert route.action == model.RespondAction(body="hello\n")


def test_the_error_for_a_header_with_several_lines_shows_the_correct_form() -> None:
    text = MINIMAL.replace(
        "[{name: all, pool: app}]",
        "\n      - name: all\n        pool: app\n        headers:\n          response:\n            set:\n"
        "              Csp: |\n                default-src 'self';\n                img-src *\n",
    )
    assert "write > in place of |" in only(text).message


@pytest.mark.parametrize(
    ("text", "right"),
    [
        ("workers:2", "write a space after the colon: `workers: 2`"),
        ("{workers:2}", "write a space after the colon: `workers: 2`"),
        (
            "listeners: {web: {bind: “0.0.0.0:80”}}",
            'a left double quotation mark (U+201C) is here; write a plain "',
        ),
        ("listeners: {web: {bind: １２7.0.0.1:80}}", "a fullwidth digit one (U+FF11) is here; write a plain 1"),
        ("log: {level: debug\u00a0}", "a no-break space (U+00A0) is here; write a plain space"),
        ("wor\u200bkers: 1", "a zero width space (U+200B) is here, but invisible; remove it"),
        ("w\u043erkers: 1", "did you mean workers?, in Latin letters (`\u043e` is a cyrillic small letter o)"),
    ],
)
def test_missing_spaces_and_unusual_characters_are_explained(text: str, right: str) -> None:
    assert any(right in problem.message for problem in problems(text))


@pytest.mark.parametrize("strategy", ["power_of_two", "peak_ewma"])
def test_the_error_for_certain_strategies_of_other_products_recommends_adaptive(strategy: str) -> None:
    problem = only(MINIMAL.replace("{app: {", f"{{app: {{strategy: {strategy}, "))
    assert problem.path == "pools.app.strategy"
    assert "write adaptive" in problem.message


def test_the_error_of_an_unknown_key_lists_the_possible_keys() -> None:
    assert "possible here: level, format, access" in only(MINIMAL + "    log: {zzzz: 1}\n").message


def test_a_variable_in_quotes_can_stand_for_a_number() -> None:
    text = MINIMAL + '    workers: "${N}"\n    log: {level: "${LEVEL:-debug}"}\n'
    config = loaded(text, N="2").config
    assert config.workers == 2
    assert config.log.level == "debug"


def test_a_variable_that_is_empty_counts_as_no_value() -> None:
    assert "has no value" in only(MINIMAL + "    user: ${U}\n", U="").message


def test_a_missing_variable_is_reported_at_its_value() -> None:
    problem = only(MINIMAL + "    user: ${NOBODY}\n")
    assert (problem.line, problem.column, problem.path) == (5, 7, "user")
    assert "NOBODY is not set" in problem.message


@pytest.mark.parametrize(
    ("value", "right"),
    [
        ("/a\u00a0", "a no-break space (U+00A0) is here; write a plain space, unless it belongs to the value"),
        ("/a\u200b", "a zero width space (U+200B) is here, but invisible"),
        ("/a", ""),
        ('"/a\u00a0"', ""),
        ("/caf\u00e9", ""),
    ],
)
def test_invisible_characters_in_a_value_cause_a_warning(value: str, right: str) -> None:
    found = loaded(MINIMAL.replace("pool: app", f"match: {{path: {value}}}, pool: app")).warnings
    assert [(one.path, right in one.message) for one in found] == ([("routes[0].match.path", True)] if right else [])


def test_typographic_quotes_cause_a_warning_except_in_a_body() -> None:
    text = MINIMAL.replace("pool: app", "match: {headers: {X: \u201c1\u201d}}, respond: {body: \u201cHi\u201d}")
    found = loaded(text.replace("pools:", "#")).warnings
    assert [(one.path, 'write a plain "' in one.message) for one in found] == [("routes[0].match.headers.X", True)]


def test_numbers_and_booleans_can_be_used_as_text() -> None:
    text = MINIMAL.replace(
        "pool: app", "match: {headers: {A: 0100, B: true, C: 1:30, D: on, E: 1.50}, query: {v: 007}}, pool: app"
    )
    match = loaded(text).config.routes[0].match
    assert match.headers == {"a": "0100", "b": "true", "c": "1:30", "d": "on", "e": "1.50"}
    assert match.query == {"v": "007"}


def test_problems_are_sorted_by_line_and_have_no_duplicates() -> None:
    found = problems("log: &x {lvl: 1}\nadmin: *x\nzzz: 1\nlisteners: {}\nroutes: []\n")
    assert [problem.line for problem in found] == sorted(problem.line for problem in found)
    assert len(found) == len(set(found))


def test_each_of_several_problems_has_the_right_line_number() -> None:
    text = """
        listeners: {web: {bind: "127.0.0.1:8080"}}
        routes:
          - name: a b
            pool: app
          - {name: c d, pool: app}
          - name: good
            pool: nope
        pools:
          app:
            backends:
              - wrong
              - {name: x}
              - {name: c, address: "127.0.0.1:9001"}
              - {name: c, address: "127.0.0.1:9002"}
        """
    found = [(problem.line, problem.path) for problem in problems(text)]
    assert found == [
        (4, "routes[0].name"),
        (6, "routes[1].name"),
        (8, "routes[2].pool"),
        (12, "pools.app.backends[0]"),
        (13, "pools.app.backends[1].address"),
        (15, "pools.app.backends[3]"),
    ]


def test_one_mistake_is_reported_once() -> None:
    # Without its wrong path, the first route has no conditions. It must not be reported as hiding the second route.
    text = MINIMAL.replace(
        "[{name: all, pool: app}]", "[{name: a, match: {path: nope}, pool: app}, {name: b, pool: app}]"
    )
    assert only(text).path == "routes[0].match.path"
    text = MINIMAL.replace(
        "[{name: all, pool: app}]", "[{name: a, match: {conditions: staff}, pool: app}, {name: b, pool: app}]"
    ).replace("routes:", "conditions: {staff: {cookie: {a: b}}}\n    routes:")
    assert only(text).path == "conditions.staff.cookie"
    # A table or condition is not reported as unused if the only text that uses it may be misspelled.
    table, condition = "maps: {a: {of: '{host}', values: {x: y}}}", "conditions: {a: {path: /a}}"
    for section, route in (
        (table, "match: {path: /x}, respond: {bdy: '{map.a}'}"),
        (table, "match: {path: /x}, respond: {body: '{map.b}'}"),
        (condition, "match: {conditions: b}, respond: {}"),
    ):
        text = MINIMAL.replace("[{name", f"[{{name: x, {route}}}, {{name")
        assert only(text.replace("routes:", f"{section}\n    routes:")).path.startswith("routes[0]")
    assert only(MINIMAL.replace("pool: app", "pol: app")).path == "routes[0].pol"
    assert only(MINIMAL.replace('["127.0.0.1:9001"]', "[wrong]")).path == "pools.app.backends[0]"
    assert only(MINIMAL.replace('"127.0.0.1:8080"', "eighty")).path == "listeners.web.bind"


def test_the_error_for_a_wrong_pool_name_shows_the_position_of_its_key() -> None:
    found = problems(MINIMAL.replace("{app:", '{"a b":'))
    assert [(problem.path, problem.column) for problem in found] == [("routes[0].pool", 28), ('pools["a b"]', 9)]


def test_the_number_of_reported_problems_is_limited() -> None:
    text = "\n".join(f"k{index}: 1" for index in range(2000))
    found = problems(text)
    assert len(found) <= yaml_nodes.PROBLEMS_MAX + 1


def test_a_long_list_of_problems_ends_with_the_number_of_omitted_problems() -> None:
    backends = ", ".join(["wrong"] * 400 + ["~"] * 400)
    found = problems(MINIMAL.replace('"127.0.0.1:9001"', backends))
    assert len(found) == yaml_nodes.PROBLEMS_MAX + 1
    assert "300 more problems" in found[-1].message


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"\xff",
        b"a: [",
        b"a: *x",
        b"[" * 1000,
        b"x" * (5 * 1024 * 1024),
        b"? a",
        b"?",
        b"a: \t- b",
        b"{}",
        b"[]",
        b"~",
    ],
)
def test_any_invalid_input_gives_a_configuration_error(text: bytes) -> None:
    with pytest.raises(ConfigError):
        load(text, "f", {})


def test_the_rest_of_the_file_is_checked_if_the_name_of_a_section_is_misspelled() -> None:
    found = problems(MINIMAL.replace("listeners:", "listenrs:").replace("pool: app", "pool: ap"))
    assert [problem.path for problem in found] == ["listenrs", "routes[0].pool"]
    found = problems(MINIMAL.replace("pools:", "poools:"))
    assert [problem.path for problem in found] == ["poools"]
    text = MINIMAL.replace("routes:", "rotues:").replace('"127.0.0.1:8080"', '"127.0.0.1:8080", routes: [all]')
    assert [problem.path for problem in problems(text)] == ["rotues"]


def test_a_required_key_without_a_value_is_reported_once() -> None:
    assert only(MINIMAL.replace('"127.0.0.1:8080"', "")).path == "listeners.web.bind"
    assert only(MINIMAL.replace('{web: {bind: "127.0.0.1:8080"}}', "")).path == "listeners"


def test_a_single_value_can_replace_a_list_with_one_item() -> None:
    text = """
listeners: {web: {bind: "127.0.0.1:0", trusted_proxies: 10.0.0.0/8}}
routes: [{name: all, match: {hosts: shop.example, methods: POST, client: 192.0.2.0/24}, respond: {}}]
"""
    config = load(text.encode(), "f.yaml", {}, cores=1, base="/").config
    match = config.routes[0].match
    assert (match.hosts, match.methods, match.client) == (("shop.example",), ("POST",), ("192.0.2.0/24",))
    assert config.listeners[0].trusted_proxies == ("10.0.0.0/8",)
