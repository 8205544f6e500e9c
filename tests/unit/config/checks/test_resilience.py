"""Health checks, outlier detection, retries, backups and waiting: which settings cause errors or warnings."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.checks.resilience import written
from balancer.config.load import load
from balancer.config.schema.resilience import check_method, check_target, retried, status_range
from balancer.config.schema.scalars import duration
from balancer.errors import ConfigError, Problem


def problems(keys: str, backends: str = '"a:1"') -> list[Problem]:
    """Errors and warnings of a file whose pool has `keys`."""
    text = (
        'listeners: {web: {bind: "127.0.0.1:80"}}\nroutes: [{name: all, pool: app}]\n'
        f"pools: {{app: {{{keys}, backends: [{backends}]}}}}\n"
    )
    try:
        return load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        return error.problems


def only(keys: str, backends: str = '"a:1"') -> Problem:
    found = problems(keys, backends)
    assert len(found) == 1, [str(problem) for problem in found]
    return found[0]


@pytest.mark.parametrize(
    ("written", "path", "right"),
    [
        ("healthz", "", "write `/healthz`"),
        ("http://a/healthz", "", "does not start with /"),
        ("true", "", "write the path, such as /healthz, or {}"),
        ("no", "", "write off"),
        ("[/a]", "", "its keys are type, path"),
        ("{pth: /}", ".pth", "did you mean path?"),
        ("{service: a}", ".service", "write type: grpc"),
        ("{type: tcp, service: a}", ".service", "write type: grpc"),
        ("{type: grcp, service: a}", ".type", "did you mean grpc?"),
        ("{type: tcp, protocol: http2}", ".protocol", "speaks no HTTP"),
        ("{type: grpc, port: 1, path: /}", ".path", "`service` names what to ask about"),
        ("{type: grpc, port: 1, expect_text: a}", ".expect_text", "expects SERVING"),
        ("{type: grpc, port: 1, protocol: http1}", ".protocol", "gRPC needs HTTP/2"),
        ("{type: grpc, port: 1, headers: {Content-Type: a}}", ".headers.Content-Type", "belongs to gRPC itself"),
        (f"{{type: grpc, port: 1, service: {'x' * 1025}}}", ".service", "at most 1,024"),
        ("{type: htp}", ".type", "did you mean http?"),
        ("{path: healthz}", ".path", "write `/healthz`"),
        ("{path: /a b}", ".path", "percent-encoded"),
        ("{path: /ä}", ".path", "percent-encoded"),
        ('{path: "/a#b"}', ".path", "fragment"),
        (f"{{path: /{'x' * 9000}}}", ".path", "shorten it"),
        ("{method: get}", ".method", "did you mean GET?"),
        ("{method: CONNECT}", ".method", "write GET, HEAD or OPTIONS"),
        ("{method: trace}", ".method", "write GET, HEAD or OPTIONS"),
        ('{method: "GET /"}', ".method", "is not a method"),
        ("{host: a b}", ".host", "not a host name"),
        ("{headers: {a b: c}}", '.headers["a b"]', "header name"),
        ('{headers: {A: "a\\nb"}}', ".headers.A", "line break"),
        ("{headers: {Host: a}}", ".headers.Host", "write host: in health_check"),
        ("{host: a, headers: {host: b}}", ".headers.host", "exactly one Host"),
        ("{headers: {Content-Length: 1}}", ".headers.Content-Length", "balancer alone"),
        ("{headers: {A: x, a: y}}", ".headers.a", "same field as A"),
        ("{expect_status: 2xx}", ".expect_status", "write 200-299"),
        ("{expect_status: '200, 204'}", ".expect_status", "write a list"),
        ("{expect_status: 399-200}", ".expect_status", "write 200-399"),
        ("{expect_status: [200, 99]}", ".expect_status[1]", "204 or 200-399"),
        ("{expect_status: 101}", ".expect_status", "200 to 599"),
        ("{expect_status: 200-600}", ".expect_status", "200 to 599"),
        ("{expect_status: ok}", ".expect_status", "204 or 200-399"),
        pytest.param(f"{{body: {'ü' * 16_385}}}", ".body", "shorten it", id="long body"),
        ("{body: {id: 1}}", ".body", "quotes"),
        ("{type: tcp, body: a}", ".body", "speaks no HTTP"),
        ("{type: grpc, port: 1, body: a}", ".body", "expects SERVING"),
        ("{expect_text: ''}", ".expect_text", "remove the key"),
        ("{method: HEAD, expect_text: ok}", ".expect_text", "use the method GET"),
        (f"{{expect_text: {'x' * 9000}}}", ".expect_text", "shorten it"),
        ("{port: 0}", ".port", "write 1 to 65535"),
        ("{role: off}", ".role", "write, for example, `primary`, or remove the key"),
        ("{role: true}", ".role", "does not name a role"),
        ("{role: ''}", ".role", "1 to 64 printable characters"),
        (f"{{role: {'x' * 65}}}", ".role", "1 to 64 printable characters"),
        ("{port: 65536}", ".port", "out of range"),
        ("{interval: 61}", ".interval", "write 61s"),
        ("{interval: off}", ".interval", "cannot be off"),
        ("{timeout: 0s}", ".timeout", "could mean none or no limit"),
        ("{interval: 1s, timeout: 500}", ".timeout", "has no unit"),
        ("{healthy_after: 0}", ".healthy_after", "write 1 to 100"),
        ("{unhealthy_after: off}", ".unhealthy_after", "cannot be off"),
        ("{type: tcp, path: /}", ".path", "speaks no HTTP"),
        ("{type: tcp, send: a, send_hex: ff}", ".send_hex", "only once"),
        ("{type: tcp, expect_status: 200}", ".expect_status", "speaks no HTTP"),
        ("{type: tcp, headers: {A: b}}", ".headers", "speaks no HTTP"),
    ],
)
def test_the_error_for_a_wrong_health_check_shows_its_position(written: str, path: str, right: str) -> None:
    problem = only(f"health_check: {written}")
    assert (problem.path, problem.warning) == (f"pools.app.health_check{path}", False)
    assert right in problem.message


def test_a_grpc_check_at_the_port_of_the_requests_needs_a_protocol() -> None:
    assert only("health_check: grpc").warning
    assert "write protocol: http2" in only("health_check: grpc").message
    assert not only("health_check: grpc, fastcgi: {root: /a}").warning
    assert problems("health_check: grpc, protocol: http2") == problems("health_check: grpc, protocol: http1") == []
    assert problems("health_check: {type: grpc, port: 2, host: a, headers: {Authorization: b}}") == []


def test_the_section_http2_needs_the_protocol() -> None:
    assert problems("protocol: http2, http2: {share: true, max_streams: 20}") == []
    assert "write protocol: http2" in only("http2: {share: true}").message
    assert "write protocol: http2" in only("http2: true").message
    assert "1000" in only("protocol: http2, http2: {max_streams: 0}").message.replace(",", "")


def test_the_http_check_of_a_pool_with_http2_is_validated() -> None:
    assert "use the method GET" in only("protocol: http2, health_check: {method: HEAD, expect_text: a}").message


@pytest.mark.parametrize(
    ("keys", "path", "right"),
    [
        ("outlier_detection: 1", "outlier_detection", "its keys are mode"),
        ("outlier_detection: {mode: off}", "outlier_detection.mode", "write outlier_detection: off"),
        ("outlier_detection: {mode: enforced}", "outlier_detection.mode", "did you mean enforce?"),
        ("outlier_detection: {consecutive_failures: 0}", "outlier_detection.consecutive_failures", "write off, or 1"),
        ("outlier_detection: {failure_rate: disabled}", "outlier_detection.failure_rate", "write false"),
        ("outlier_detection: {max_ejected: 0}", "outlier_detection.max_ejected", "write 1% to 100%"),
        ("outlier_detection: {max_ejected: 0%}", "outlier_detection.max_ejected", "write 1% to 100%"),
        ("outlier_detection: {max_ejected: 0.5}", "outlier_detection.max_ejected", "is not a share"),
        ("outlier_detection: {max_ejected: 101%}", "outlier_detection.max_ejected", "0% to 100%"),
        ("outlier_detection: {max_ejected: off}", "outlier_detection.max_ejected", "cannot be off"),
        ("outlier_detection: {base_ejection: 6m}", "outlier_detection.base_ejection", "above max_ejection (5m)"),
        ("outlier_detection: {max_ejection: 5s}", "outlier_detection.max_ejection", "base_ejection (10s) is above"),
        ("outlier_detection: {base_ejection: 6m, max_ejection: 7}", "outlier_detection.max_ejection", "write 7s"),
        ("retry: 3", "retry", "its keys are attempts"),
        ("retry: {attempts: 0}", "retry.attempts", "write 1 to 10"),
        ("retry: {attempts: 11}", "retry.attempts", "out of range"),
        ("retry: {attempts: off}", "retry.attempts", "cannot be off"),
        ("retry: {when: []}", "retry.when", "write retry: off"),
        ("retry: {when: [connect-failure]}", "retry.when[0]", "did you mean connect_failure?"),
        ("retry: {when: [everything]}", "retry.when[0]", "timeout, a status of 400 to 599"),
        ("retry: {when: [reset, 5xx]}", "retry.when[1]", "[502, 503, 504]"),
        ("retry: {when: 500-599}", "retry.when", "[502, 503, 504]"),
        ("retry: {when: [200]}", "retry.when[0]", "400 to 599"),
        ("retry: {when: [600]}", "retry.when[0]", "400 to 599"),
        ("retry: {budget: 0%}", "retry.budget", "write off, or 0.1% to 100%"),
        ("retry: {budget: 20}", "retry.budget", "write 20%"),
        ("retry: {budget_min: 0}", "retry.budget_min", "write off, or 1"),
        ("slow_start: 0", "slow_start", "write off, or 1ms"),
        ("slow_start: 30", "slow_start", "write 30s"),
        ("panic_threshold: 0", "panic_threshold", "write off, or 1%"),
        ("panic_threshold: 0%", "panic_threshold", "write off, or 1%"),
        ("panic_threshold: 50", "panic_threshold", "write 50%"),
        ("queue_timeout: 0s", "queue_timeout", "write off, or 1ms"),
        ("queue_max: off", "queue_max", "cannot be off"),
        ("queue_max: 0", "queue_max", "write 1 to"),
        ("timeouts: {attempt: 0}", "timeouts.attempt", "write off, or 1ms"),
    ],
)
def test_the_error_for_a_mistake_in_another_section_shows_its_position(keys: str, path: str, right: str) -> None:
    problem = only(keys)
    assert (problem.path, problem.warning) == (f"pools.app.{path}", False)
    assert right in problem.message


@pytest.mark.parametrize(
    ("keys", "path", "right"),
    [
        (
            "health_check: {interval: 1s, timeout: 2s}",
            "health_check.timeout",
            "timeout (2s) is above the interval (1s)",
        ),
        ("health_check: {fast_interval: 6s}", "health_check.fast_interval", "above interval (5s)"),
        (
            "outlier_detection: {consecutive_failures: off, failure_rate: false, silent_after: off}",
            "outlier_detection",
            "outlier_detection: off",
        ),
        ("retry: {budget: off, budget_min: 5}", "retry.budget_min", "while budget is off"),
        ("queue_timeout: off, queue_max: 5", "queue_max", "while queue_timeout is off"),
        ("timeouts: {attempt: 1s}", "timeouts.attempt", "is shorter than connect (3.5s)"),
    ],
)
def test_a_probable_mistake_causes_a_warning(keys: str, path: str, right: str) -> None:
    problem = only(keys)
    assert (problem.path, problem.warning) == (f"pools.app.{path}", True)
    assert right in problem.message


@pytest.mark.parametrize(
    "keys",
    [
        "health_check: {}",
        "health_check: off",
        "health_check: '/a?b=%20'",
        "health_check: {type: tcp, port: 1, interval: 1s, timeout: 1s}",
        "health_check: {method: X-PING, host: 'a:81', headers: {X-A: b}, expect_status: [200-299, 404]}",
        "health_check: {interval: 100ms, timeout: 50ms}",
        "outlier_detection: off, retry: off, slow_start: off, panic_threshold: off, queue_timeout: off",
        "outlier_detection: {mode: observe, max_ejected: 1%}",
        "outlier_detection: {base_ejection: 5m}",
        "panic_threshold: 100%",
        "panic_threshold: auto",
        "retry: {attempts: 10, when: [400, 599, timeout], budget: 0.5%}",
        "timeouts: {attempt: 1s, connect: 1s}",
    ],
)
def test_valid_settings_cause_no_problem(keys: str) -> None:
    assert problems(keys) == []


def test_a_pool_with_only_backups_is_refused() -> None:
    spare = '{address: "a:1", backup: true}'
    assert only("retry: off", spare).path == "pools.app.backends"
    assert "at least one must serve normally" in only("retry: off", spare).message
    assert problems("retry: off", f'{spare}, "b:1"') == []


def test_an_invalid_backend_causes_no_extra_error_about_a_pool_of_only_backups() -> None:
    assert only("retry: off", '{address: "a:1", backup: true}, wrong').path == "pools.app.backends[1]"


def test_a_check_of_a_unix_socket_needs_a_host_to_send() -> None:
    problem = only("health_check: /x", "unix:/a")
    assert (problem.path, problem.warning) == ("pools.app.health_check", False)
    assert "set host" in problem.message
    assert only("health_check: /x, host: keep", "unix:/a").path == "pools.app.health_check"
    for keys in ("health_check: {host: a}", "host: a, health_check: /x", "health_check: {type: tcp}"):
        assert problems(keys, "unix:/a") == []
    assert only("health_check: {type: tcp, port: 5}", "unix:/a").path == "pools.app.health_check.port"


@given(st.integers(1, 86_400_000))
def test_a_duration_in_a_message_can_be_used_in_a_file(milliseconds: int) -> None:
    assert duration(written(milliseconds / 1000)) == pytest.approx(milliseconds / 1000, rel=1e-9)


@pytest.mark.parametrize(("seconds", "text"), [(3600.0, "1h"), (300.0, "5m"), (3.5, "3.5s"), (0.25, "250ms")])
def test_a_duration_in_a_message_has_the_simplest_unit(seconds: float, text: str) -> None:
    assert written(seconds) == text


@given(st.text(max_size=12) | st.from_regex(r"[/A-Z0-9x#% -]{0,10}", fullmatch=True))
def test_accepted_health_checks_have_a_valid_request_line_and_valid_statuses(text: str) -> None:
    for parse in (check_target, check_method):
        try:
            value = parse(text)
        except ValueError:
            continue
        assert value == text
        assert value.isascii()
        assert value.isprintable()
        assert " " not in value
    try:
        first, last = status_range(text)
    except ValueError:
        pass
    else:
        assert 200 <= first <= last <= 599
    try:
        word = retried(text)
    except ValueError:
        return
    assert word in ("connect_failure", "reset", "timeout") or 400 <= int(word) <= 599


@pytest.mark.parametrize("threshold", ["50%", "off"])
def test_a_panic_threshold_has_no_effect_together_with_a_role(threshold: str) -> None:
    problem = only(f"health_check: {{path: /primary, role: primary}}, panic_threshold: {threshold}")
    assert (problem.path, problem.warning) == ("pools.app.panic_threshold", True)
    assert "only backends whose check passes serve; remove it" in problem.message


@pytest.mark.parametrize(
    ("keys", "address", "right"),
    [
        ("slow_start: off", "a:1", "has no effect without health_check; add it"),
        ("health_check: {host: a}", "unix:/run/a", "on a Unix socket, which is checked there"),
    ],
)
def test_a_check_port_that_has_no_effect_causes_a_warning(keys: str, address: str, right: str) -> None:
    problem = only(keys, f'{{address: "{address}", check_port: 8008}}')
    assert (problem.path, problem.warning) == ("pools.app.backends[0].check_port", True)
    assert right in problem.message


def test_a_single_backend_can_have_its_own_port_for_health_checks() -> None:
    assert problems("health_check: {path: /, port: 80}", '"a:1", {address: "b:1", check_port: 8009}') == []


@pytest.mark.parametrize(
    ("tls", "backend", "text"),
    [
        ("{cert: a.pem}", '"a:1"', "health_check.tls.cert: cert has no effect without key"),
        ("{ca: a.pem, verify: false}", '"a:1"', "health_check.tls.ca: warning: has no effect while verify is false"),
        ("{}", '"unix:/a"', "set server_name in the pool's health_check.tls"),
        ("null", '"a:1"', "health_check.tls: has no value"),
    ],
)
def test_tls_of_a_health_check_is_checked_like_that_of_a_pool(tls: str, backend: str, text: str) -> None:
    assert text in str(only(f"health_check: {{host: a, tls: {tls}}}", backend))


@pytest.mark.parametrize(("keys", "method"), [("", "POST"), (", method: GET", "GET")])
def test_a_check_with_a_body_is_a_post_by_default_and_needs_a_content_type(keys, method):
    text = (
        'listeners: {web: {bind: "127.0.0.1:80"}}\nroutes: [{name: all, pool: app}]\n'
        f"pools: {{app: {{backends: ['a:1'], health_check: {{body: ping{keys}}}}}}}"
    )
    loaded = load(text.encode(), "f.yaml", {})
    assert loaded.config.pools[0].health_check.method == method
    assert "without a Content-Type" in loaded.warnings[0].message
    assert not problems("health_check: {body: ping, headers: {Content-Type: text/plain}}")
