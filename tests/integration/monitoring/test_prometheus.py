"""The alert rules and the queries of the Grafana board work in a real Prometheus, which reads a real balancer."""

import os
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import PATIENCE, configuration
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.monitoring.monitored_balancer import TOKEN, monitored_balancer, wait_for_none
from tests.support.monitoring.monitoring_files import FOLDER, board
from tests.support.monitoring.prometheus import Prometheus
from tests.support.real_parts.programs import require_program
from tests.unit.telemetry.test_exposition import of_every_family, text_of

pytestmark = [pytest.mark.ci, pytest.mark.real_part("prometheus", "promtool")]


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with monitored_balancer(tmp_path_factory.mktemp("balancer")) as daemon:
        yield daemon


@pytest.fixture(scope="module")
def prometheus(daemon: Daemon, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """A Prometheus that has read the balancer before a worker crashed and a reload was refused."""
    target = daemon.admin.removeprefix("http://")
    with Prometheus(tmp_path_factory.mktemp("prometheus"), target, daemon.folder / "token") as server:
        wait_for_none(lambda: server.ask("query", {"query": "absent(balancer_build_info)"})["result"])
        os.kill(daemon.workers()[0], signal.SIGKILL)
        daemon.write("unknown_key: 1")
        daemon.process.send_signal(signal.SIGHUP)
        yield server


@pytest.mark.parametrize("command", ["check config prometheus.yaml", "test rules alerts-test.yaml"])
def test_promtool_accepts_the_files(command: str) -> None:
    words = [str(require_program("promtool")), *command.split()]
    done = subprocess.run(words, cwd=FOLDER, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_problems_of_a_balancer_trigger_their_alerts(prometheus: Prometheus) -> None:
    """An alert counts as soon as it is pending. The tests for promtool check how long it waits.

    The dead backend and the retries of the pool `web` are effects of the same dead server as the pool `dead`.
    """
    wanted = {
        ("BalancerPoolDown", "dead"),
        ("BalancerPoolDown", "broken"),
        ("BalancerRefusesClients", None),
        ("BalancerReloadRefused", None),
        ("BalancerCertificateExpiresSoon", None),
        ("BalancerCertificateExpired", None),
        ("BalancerWorkerCrashed", None),
        ("BalancerLogLinesLost", None),
    }
    begun: set[tuple[str, str | None]] = set()

    def not_begun() -> object:
        for alert in prometheus.ask("alerts")["alerts"]:
            assert not re.search(r"<no value>|<error|  ", alert["annotations"]["summary"])
            begun.add((alert["labels"]["alertname"], alert["labels"].get("pool")))
        return wanted - begun

    wait_for_none(not_begun)
    assert prometheus.ask("query", {"query": 'balancer_backend_up{backend="replica"} == 0'})["result"]
    assert ("BalancerBackendDown", "primary") not in begun
    rules = [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]
    assert [rule for rule in rules if rule["health"] == "err"] == []


def with_values(query: str, variables: dict[str, str]) -> str:
    """The query as Grafana sends it."""
    return re.sub(r"\$(\w+)", lambda found: variables[found[1]], query)


def test_each_query_of_the_board_returns_data(prometheus: Prometheus, daemon: Daemon) -> None:
    variables, choices = {"__rate_interval": "1m"}, {}
    for variable in board()["templating"]["list"]:
        if variable["type"] == "query":
            [(selector, label)] = re.findall(r"^label_values\((.*), (\w+)\)$", variable["query"])
            choices[label] = prometheus.ask(f"label/{label}/values", {"match[]": with_values(selector, variables)})
            variables[variable["name"]] = "|".join(choices[label])
    pools = ["broken", "dead", "idle", "primary", "web"]
    assert choices == {"instance": [daemon.admin.removeprefix("http://")], "pool": pools}

    targets = [target for panel in board()["panels"] for target in panel.get("targets", ())]
    empty = {with_values(each["expr"], variables) for each in (*targets, *board()["annotations"]["list"])}
    lacking = ("_queue_", "event_log", "missing_backends", "gave_up")  # this balancer has none of these troubles
    empty = {query for query in empty if not any(word in query for word in lacking)}
    assert len(empty) > 25

    def without_data() -> object:
        """This balancer has the troubles that the queries show. So 0 does not count as data, and neither does NaN."""
        for query in list(empty):
            if {series["value"][1] for series in prometheus.ask("query", {"query": query})["result"]} - {"0", "NaN"}:
                empty.remove(query)
        return empty

    wait_for_none(without_data)


def test_promtool_accepts_the_metrics(daemon: Daemon) -> None:
    """The second text has every family, also those of features that this balancer does not use."""
    asked = urllib.request.Request(f"{daemon.admin}/metrics", headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(asked, timeout=PATIENCE) as answer:
        texts = answer.read().decode(), text_of(of_every_family())
    for text in texts:
        words = [str(require_program("promtool")), "check", "metrics"]
        done = subprocess.run(words, input=text, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_prometheus_stores_exemplars_of_exported_traces_and_sees_a_queue(tmp_path: Path) -> None:
    def answer_slowly(talk: Talk, _: Message) -> bool:
        time.sleep(0.2)
        return bool(talk.send(ok()))

    (tmp_path / "token").write_text(TOKEN)
    with ExitStack() as stack:
        backend, collector = stack.enter_context(Origin()), stack.enter_context(Origin())
        backend.on("/slow", answer_slowly)
        settings = configuration(
            workers=1, tracing={"collector": f"http://127.0.0.1:{collector.port}", "sample": "100%"}
        )
        limited = {"address": f"127.0.0.1:{backend.port}", "max_connections": 1}
        settings["pools"] = {"origins": {"backends": [limited], "queue_timeout": "1m"}}
        daemon = stack.enter_context(Daemon(settings, tmp_path))
        stack.enter_context(SteadyLoad(daemon.address("web"), clients=3, target="/slow", pause=0))
        target = daemon.admin.removeprefix("http://")
        prometheus = stack.enter_context(Prometheus(tmp_path, target, tmp_path / "token"))
        variables = {"__rate_interval": "1m", "instance": target, "pool": "origins"}
        targets = [target for panel in board()["panels"] for target in panel.get("targets", ())]
        with_exemplars = [with_values(each["expr"], variables) for each in targets if each.get("exemplar")]
        of_queues = [with_values(each["expr"], variables) for each in targets if "_queue_" in each["expr"]]
        assert (len(with_exemplars), len(of_queues)) == (4, 2)

        def has_exported_exemplar(query: str) -> bool:
            found = prometheus.ask("query_exemplars", {"query": query})
            ids = [each["labels"]["trace_id"] for series in found for each in series["exemplars"]]
            return any(each.encode() in batch.body for each in ids for batch in list(collector.requests))

        wait_for_none(lambda: [query for query in with_exemplars if not has_exported_exemplar(query)])
        wait_for_none(
            lambda: [each for each in of_queues if not prometheus.ask("query", {"query": f"{each} > 0"})["result"]]
        )
        assert prometheus.ask("query", {"query": 'balancer_request_duration_seconds_bucket{le="1.0"}'})["result"]
