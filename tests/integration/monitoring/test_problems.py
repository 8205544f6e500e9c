"""Each trouble is exactly one problem that names its cause and fires an alert. Healthy situations are no problem.

One daemon has all troubles at once, so that folding too much fails as well as folding too little. Another daemon has
all healthy situations.
"""

import json
import re
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Message, Talk, ok
from tests.support.daemons.situations import CHECK, REQUESTS_MAX, Application, Client, Stage
from tests.support.monitoring.monitoring_files import FOLDER
from tests.support.network.certificates import issued
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

pytestmark = [pytest.mark.ci, pytest.mark.real_part("promtool")]

PATIENCE = 120.0  # a stall of the machine can cause a true problem, which lasts up to 75 s
RELEASED = Path(__file__).parents[2] / "released" / BASELINE[:7] / "config" / "monitoring"
MINUTES = 12  # every alert fires within this time
_OF_BUSY_MACHINES = ("worker_overloaded", "pool_slow", "backend_slow", "backend_hangs")
_OUT = "backend_ejected|backend_half_open|backend_failing"

type Problem = dict[str, Any]


class Expected(NamedTuple):
    """`kinds` is a regular expression. The text, details and remedy have all of `phrases`, and none of `never`."""

    kinds: str
    phrases: tuple[str, ...]
    never: tuple[str, ...] = ()
    costs_requests: bool = True


TROUBLES = {
    "only-dead": Expected("pool_failing", ("connection refused", "Start the application")),
    "one-dead": Expected(_OUT, ("connection refused",), never=("connect_failed", "cannot be reached", "Errno")),
    "one-unhealthy": Expected("backend_unhealthy", ("connection refused", "Start the application")),
    "all-unhealthy": Expected("pool_down|pool_panic", ("connection refused",)),
    "fallback": Expected("pool_failing", ("connection refused",)),
    "five-pools": Expected(_OUT, ("connection refused", "these pools: five-pools-0, five-pools-1")),
    "no-more-traffic": Expected("pool_failing", ("connection refused",)),
    "weight-zero": Expected("pool_empty", ("weight 0", "`balancer undrain`")),
    "unresolved": Expected("pool_down", ("gone.test", "Correct the host name")),
    "loop": Expected("pool_failing", ("leads back to a balancer",)),
    "cut-bodies": Expected("pool_failing", ("inside the body",), never=("TLS", "`tls`")),
    "not-http": Expected("pool_failing", ("not valid HTTP",)),
    "timeouts": Expected("pool_failing", ("does not answer in time",)),
    "tls-server": Expected("pool_failing", ("`tls`",)),
    "plain-server": Expected("pool_failing", ("TLS handshake", "WRONG_VERSION_NUMBER")),
    "unknown-authority": Expected("pool_failing", ("TLS handshake", "CERTIFICATE_VERIFY_FAILED")),
    "only-400": Expected("pool_rejects", ("status 400", "`tls`", "Host")),
    "only-404": Expected("pool_only_refuses", ("status 404", "`rewrite`")),
    "only-403": Expected("pool_only_refuses", ("status 403", "address of the balancer")),
    "own-url": Expected("redirect_loop", ("301 for http://own-url.test/", "X-Forwarded-Proto")),
    "check-redirects": Expected("pool_failing", ("status 500", "passes on a redirect", "302")),
    "check-gets-400": Expected("pool_down|pool_panic", ("status 400", "health_check.host")),
    "one-broken-route": Expected("error_responses", ("status 500", "log of the application")),
    "some-errors": Expected("some_requests_fail", ("(5xx)", "status 500")),
    "many-retries": Expected("many_retries", ("status 503",)),
    "one-rejects": Expected("backend_rejects", ("another backend serves",)),
    "one-slow": Expected("backend_slow", ("slow", "drain it")),
    "full": Expected("pool_full", ("refused with 503", "`max_connections`")),
    "two-primaries": Expected("role_conflict", ("2 backends have the role primary",)),
    "no-primary": Expected("pool_down", ("the role primary", "status 503")),
    "login-dead": Expected("pool_failing", ("refuses connections", "login service")),
    "login-400": Expected("login_broken", ("answers 400", "`forward_auth`")),
    "proxy-in-front": Expected("rate_limited", ("X-Forwarded-For", "`trusted_proxies`"), never=("deny", "floods")),
    "flood": Expected("rate_limited", ("client 127.0.0.1 floods", "`deny`")),
    "no-route": Expected("clients_refused", ("no route matches", "`balancer explain")),
    "large-bodies": Expected("clients_refused", ("`max_body`",)),
    "configuration": Expected("file_refused", ("backents",), costs_requests=False),
    "certificate": Expected("file_needs_care", ("shop.test expires",), costs_requests=False),
    "log": Expected("log_lines_lost", ("No space left",), costs_requests=False),
}


# ---- the situations


def _from_many_clients(number: int) -> dict[str, str]:
    return {"X-Forwarded-For": f"198.51.{number // 250}.{number % 250 + 1}"}


def _stage_dead_backends(stage: Stage, names: DnsServer) -> None:
    stage.site("only-dead", stage.dead())
    stage.site("one-dead", stage.good(), stage.dead(), strategy="round_robin")
    stage.site("one-unhealthy", stage.good(), stage.dead(), health_check=CHECK)
    stage.site("all-unhealthy", stage.dead(), stage.dead(), health_check=CHECK)
    stage.site("fallback", stage.dead(), route={"fallback": "sorry"})
    stage.pool("sorry", stage.good())
    good, dead, others = stage.good(), stage.dead(), [f"five-pools-{number}" for number in range(4)]
    stage.site("five-pools", good, dead, strategy="round_robin", clients=[Client(route=name) for name in ("", *others)])
    for name in others:
        stage.route(name)
        stage.pool(name, good, dead, strategy="round_robin")
    stage.site("no-more-traffic", stage.dead(), clients=[Client(requests=3)])
    stage.site("weight-zero", {"address": stage.good(), "weight": 0})
    stage.site("unresolved", "srv:_http._tcp.gone.test")
    stage.file["dns"] = {"servers": [names.address]}
    own = f"127.0.0.1:{free_ports(1)[0]}"
    stage.site("loop", own, listener={"bind": own})


def _stage_wrong_answers(stage: Stage) -> None:
    cutting, talking, plain = stage.application(), stage.application(), stage.application()
    cutting.fallback = lambda talk, _: not talk.send(ok(b"0123456789")[:-5])
    talking.fallback = lambda talk, _: not talk.send("SSH-2.0-OpenSSH\r\n\r\n")
    plain._one = lambda talk: not (talk.more() and talk.send(ok()))  # type: ignore[method-assign]
    stage.site("cut-bodies", cutting.address)
    stage.site("not-http", talking.address)
    stage.site("timeouts", stage.application(5.0).address, timeouts={"connect": "30s", "first_byte": "100ms"})
    pair, context = issued("backend.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    stage.site("tls-server", stage.application(tls=context).address)
    stage.site("plain-server", plain.address, tls={"verify": False})
    stage.site("unknown-authority", stage.application(tls=context).address, tls={"server_name": "backend.test"})
    stage.site("only-400", stage.application(statuses=[400]).address)
    stage.site("only-404", stage.application(statuses=[404]).address)
    stage.site("only-403", stage.application(statuses=[403]).address)
    looping = stage.application()
    looping.fallback = lambda talk, _: bool(talk.send(ok(b"", "Location: http://own-url.test/", status="301 Moved")))
    stage.site("own-url", looping.address)
    stage.site("check-redirects", stage.application(statuses=[500]).answers("/health", 302).address, health_check=CHECK)
    stage.site("check-gets-400", stage.application().answers("/health", 400).address, health_check=CHECK)
    stage.route("one-broken-route-cart", pool="one-broken-route", match={"path": "/cart"})
    mixed = [Client(paths=("/", "/", "/", "/cart"))]
    stage.site("one-broken-route", stage.application().answers("/cart", 500).address, clients=mixed)
    stage.site("some-errors", stage.application(statuses=[200] * 4 + [500]).address)
    shaky = stage.application(statuses=[200, 503]).address
    stage.site("many-retries", stage.good(), shaky, strategy="round_robin", outlier_detection="off")
    stage.site("one-rejects", stage.good(), stage.application(statuses=[404]).address, strategy="round_robin")
    slow = stage.application(2.5).address
    stage.site("one-slow", stage.good(), stage.good(), slow, strategy="round_robin", clients=[Client()] * 2)
    small = {"address": stage.application(0.3).address, "max_connections": 1}
    stage.site("full", small, queue_timeout="off", clients=[Client()] * 2)
    role = CHECK | {"role": "primary"}
    stage.site("two-primaries", stage.good(), stage.good(), health_check=role)
    stage.site("no-primary", *(stage.application(statuses=[503]).address for _ in range(2)), health_check=role)


def _stage_refusals(stage: Stage) -> None:
    good = stage.good()
    for name, service in (("login-dead", stage.dead()), ("login-400", stage.application(statuses=[400]).address)):
        clients = [Client(pause=1.0) if name == "login-400" else Client()]
        stage.site(name, good, route={"forward_auth": {"pool": f"{name}-service", "path": "/check"}}, clients=clients)
        stage.pool(f"{name}-service", service)
    stage.file["rate_limits"] = {"shared": "5/m", "polite": "5/m"}
    stage.site("proxy-in-front", good, listener={"rate_limits": "shared"}, clients=[Client(fields=_from_many_clients)])
    stage.site("flood", good, listener={"rate_limits": "polite"}, clients=[Client()] * 2)
    stage.site("no-route", good, clients=[Client(route="unknown")] * 2)
    stage.site("large-bodies", good, route={"max_body": "1KiB"}, clients=[Client(body=b"x" * 2000)])
    pair = issued("shop.test", days=12)
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    stage.file["listeners"]["secure"] = {"bind": "127.0.0.1:0", "tls": tls}
    stage.file["log"] = {"access": "/dev/full"}


def _switch_protocols(talk: Talk, _: Message) -> bool:
    talk.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").rest()
    return False


def _stage_health(stage: Stage) -> list[Application]:
    """Return the backends that the test restarts."""
    good, chat = stage.good(), stage.application()
    chat.fallback = _switch_protocols
    stage.site("never-used", stage.dead(), clients=[])
    stage.site("idle", good, clients=[Client(requests=10)])
    stage.site("scanner", stage.application(statuses=[404] * 4 + [400]).address)
    probes = Client(paths=("/wp-login.php", "/.env"))
    stage.site("only-scanned", stage.application(statuses=[404]).address, clients=[probes])
    stage.site("missing-pages", stage.application(statuses=[200] + [404] * REQUESTS_MAX).address)
    stage.site("api", stage.application(statuses=[401, 404, 403, 422]).address)
    stage.site("long-polls", stage.application(1.5).address, clients=[Client()] * 6)
    stage.site("websockets", chat.address, clients=[])
    stage.site("drained", good, {"name": "old", "address": stage.good()})
    stage.site("slow-start", good, {"name": "new", "address": stage.good()}, slow_start="10m")
    stage.site("standby", good, stage.application(statuses=[503]).address, health_check=CHECK | {"role": "primary"})
    stage.site("burst", {"address": stage.application(0.02).address, "max_connections": 2}, queue_timeout="60s")
    stage.site("logins", good, route={"forward_auth": {"pool": "logins-service", "path": "/check"}})
    stage.pool("logins-service", stage.application(statuses=[401, 200]).address)
    stage.file["rate_limits"] = {"each": "5/m"}
    behind = {"rate_limits": "each", "trusted_proxies": "127.0.0.1"}
    stage.site("trusted-proxy", good, listener=behind, clients=[Client(fields=_from_many_clients)])
    restarted = [stage.application(), stage.application()]
    stage.site("restarted", *(each.address for each in restarted), health_check=CHECK)
    return restarted


# ---- the readers


def problems_of(daemon: Daemon) -> list[Problem]:
    found = json.loads(get(daemon.admin_address, "/api/v1/status")[1])["problems"]
    return [each for each in found if each["kind"] != "worker_overloaded"]


def trouble_of(problem: Problem) -> str:
    place = problem["pool"] or problem["route"] or problem["listener"] or problem["subject"]
    return next((name for name in TROUBLES if place.startswith(name)), place)


def mistakes(problems: list[Problem]) -> Iterator[object]:
    yield from (each for each in problems if trouble_of(each) not in TROUBLES or not each["since"])
    for name, expected in TROUBLES.items():
        found = [each for each in problems if trouble_of(each) == name]
        text = "\n".join(line for each in found for line in (each["text"], *each["details"], each["remedy"]))
        is_named = all(each in text for each in expected.phrases) and not any(each in text for each in expected.never)
        if len(found) != 1 or not re.fullmatch(expected.kinds, found[0]["kind"]) or not is_named:
            yield name, [each["kind"] for each in found], text


def scrape(daemon: Daemon) -> dict[str, tuple[float, bool]]:
    """Return the value of each series, and whether it is a gauge."""
    families = text_string_to_metric_families(get(daemon.admin_address, "/metrics")[1].decode())
    return {
        sample.name + "{" + ",".join(f"{name}={json.dumps(value)}" for name, value in sample.labels.items()) + "}": (
            sample.value,
            family.type == "gauge",
        )
        for family in families
        for sample in family.samples
    }


def series_of(daemon: Daemon, began: float) -> list[dict[str, str]]:
    """Return series for promtool in which the run goes on: gauges stay, and counters keep their rate."""
    values, minutes = scrape(daemon), (time.monotonic() - began) / 60
    rules = (FOLDER / "alerts.yaml").read_text() + (RELEASED / "alerts.yaml").read_text()
    return [
        {"series": name, "values": f"{value:f}+{0 if is_gauge else value / minutes:f}x{MINUTES}"}
        for name, (value, is_gauge) in values.items()
        if (value or is_gauge) and name.partition("{")[0] in rules  # promtool is slow with many series
    ]


def assert_true_in_prometheus(rules: Path, series: list[dict[str, str]], claims: list[str], folder: Path) -> None:
    samples = [{"labels": "{}", "value": 1}]
    cases = [{"expr": claim, "eval_time": f"{MINUTES}m", "exp_samples": samples} for claim in claims]
    test = {
        "rule_files": [str(rules)],
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": cases}],
    }
    (folder / "test.yaml").write_text(json.dumps(test))
    words = [str(require_program("promtool")), "test", "rules", str(folder / "test.yaml")]
    done = subprocess.run(words, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def firing(*selectors: str) -> str:
    """Return a query for the number of firing alerts that match one of `selectors`."""
    alerts = " or ".join(f'ALERTS{{alertstate="firing", {selector}}}' for selector in selectors)
    return f"(count({alerts}) or vector(0))"


class Run(NamedTuple):
    daemon: Daemon
    problems: list[Problem]
    series: list[dict[str, str]]


@pytest.fixture(scope="module")
def troubled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Run]:
    with ExitStack() as stack:
        stage = Stage(stack)
        _stage_dead_backends(stage, stack.enter_context(DnsServer()))
        _stage_wrong_answers(stage)
        _stage_refusals(stage)
        daemon = stack.enter_context(stage.running(tmp_path_factory.mktemp("troubled")))
        began, text = time.monotonic(), daemon.config_path.read_text()
        daemon.config_path.write_text(text.replace("backends:", "backents:", 1))
        assert not by_request(daemon).ok
        daemon.config_path.write_text(text)
        wait_until(lambda: stage.has_sent(30), PATIENCE)  # effects are reported only from 10 or 20 requests on
        deadline = time.monotonic() + PATIENCE
        while any(mistakes(problems := problems_of(daemon))) and time.monotonic() < deadline:
            time.sleep(0.5)
        series = series_of(daemon, began)
        stage.finished = TROUBLES.keys() - {"only-dead", "one-dead"}
        yield Run(daemon, problems, series)


# ---- the tests


def test_each_trouble_is_exactly_one_problem_that_names_its_cause(troubled: Run) -> None:
    assert [*mistakes(troubled.problems)] == []
    assert len(troubled.problems) == len(TROUBLES) >= 30


def test_each_trouble_that_costs_requests_fires_an_alert_and_at_most_one_critical_one(
    troubled: Run, tmp_path: Path
) -> None:
    claims = []
    for name in (name for name, expected in TROUBLES.items() if expected.costs_requests):
        places = [f'{label}=~"{name}.*"' for label in ("pool", "route", "listener")]
        claims.append(f"{firing(*places)} > bool 0")
        claims.append(firing(*(f'{place}, severity="critical"' for place in places)) + " <= bool 1")
    alerts = {"fallback": "PoolDown", "one-dead": "BackendDown", "some-errors": "RequestsFail"}
    claims += [firing(f'alertname="Balancer{alert}", pool="{pool}"') + " == bool 1" for pool, alert in alerts.items()]
    claims.append(firing('alertname="BalancerRequestsFail", pool="-"') + " == bool 0")
    assert_true_in_prometheus(FOLDER / "alerts.yaml", troubled.series, claims, tmp_path)


def test_an_upgrade_keeps_since_and_the_series_of_a_problem_ends_with_it(troubled: Run) -> None:
    def since() -> dict[str, str]:
        lasting = ("only-dead", "one-dead", "one-unhealthy", "weight-zero", "certificate")
        return {trouble_of(each): each["since"] for each in problems_of(daemon) if trouble_of(each) in lasting}

    daemon = troubled.daemon
    before = since()
    assert before.items() <= {trouble_of(each): each["since"] for each in troubled.problems}.items()
    assert [name for name in scrape(daemon) if 'kind="file_refused"' in name]
    assert by_request(daemon).ok
    assert not [name for name in scrape(daemon) if 'kind="file_refused"' in name]
    assert CliRunner().invoke(main, ["upgrade", "--admin", daemon.admin]).exit_code == 0
    assert wait_until(lambda: since().keys() == before.keys(), PATIENCE)
    assert since() == before


def test_healthy_situations_are_no_problem(tmp_path: Path) -> None:
    def operate(*words: str) -> None:
        assert CliRunner().invoke(main, [*words, "--admin", daemon.admin]).exit_code == 0

    def is_unhealthy() -> bool:
        return b'"state":"unhealthy"' in get(daemon.admin_address, "/api/v1/pools")[1].partition(b'"restarted"')[2]

    def connect(listener: str, *fields: str) -> Talk:
        talk = stack.enter_context(Talk(socket.create_connection(daemon.address(listener)), PATIENCE))
        return talk.send("\r\n".join(("GET / HTTP/1.1", f"Host: {listener}.test", *fields, "", "")))

    with ExitStack() as stack:
        stage = Stage(stack)
        restarted = _stage_health(stage)
        daemon = stack.enter_context(stage.running(tmp_path))
        for _ in range(6):
            assert connect("websockets", "Connection: Upgrade", "Upgrade: websocket").head().status == 101
        for backend in restarted:
            for status in (503, 200):
                backend.answers("/health", status)
                assert wait_until(lambda: is_unhealthy() == (status == 503), PATIENCE)  # noqa: B023
        operate("drain", "drained", "old")
        operate("drain", "slow-start", "new")
        operate("undrain", "slow-start", "new")
        with ThreadPoolExecutor(6) as burst:
            assert set(burst.map(lambda talk: talk.response().status, [connect("burst") for _ in range(6)])) == {200}
        deadline = time.monotonic() + PATIENCE
        while (found := problems_of(daemon)) or not stage.has_sent(30) or stage.sent["scanner"] < 110:
            assert [each for each in found if each["kind"] not in _OF_BUSY_MACHINES] == []
            assert time.monotonic() < deadline, found
            time.sleep(0.5)
