"""A real Zabbix 6.0 imports the template, fills its items from a real balancer, and reports the troubles."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import configuration
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.scripted import Origin
from tests.support.monitoring.monitored_balancer import ODD_NAME, TOKEN, monitored_balancer, wait_for_none
from tests.support.monitoring.monitoring_files import FOLDER
from tests.support.monitoring.zabbix import Api, zabbix

pytestmark = [pytest.mark.full, pytest.mark.real_part("zabbix_server", "zabbix", "php8.2", "postgres", "unshare")]

ITEMS_OF_EACH = 5  # of each pool and each backend
_SECRET = 1  # a type of macros
_NOT_MONITORED = 1  # a status of hosts
RELEASED = Path(__file__).parents[2] / "released" / BASELINE[:7] / "config" / "monitoring"


@pytest.fixture(scope="module", params=[FOLDER, RELEASED], ids=["current", "released"])
def api(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """A Zabbix that has imported the template."""
    with zabbix(tmp_path_factory.mktemp("zabbix")) as api:
        rules = {
            kind: {"createMissing": True} for kind in ("groups", "templates", "items", "discoveryRules", "triggers")
        }
        source = (request.param / "zabbix.yaml").read_text(encoding="utf-8")
        api.call("configuration.import", format="yaml", source=source, rules=rules)
        yield api


def add_host(api: Api, name: str, url: str, *further: dict[str, object]) -> str:
    """Create a host with the template, and return its id. `further` are macros."""
    macros = [
        {"macro": "{$BALANCER.URL}", "value": url},
        {"macro": "{$BALANCER.INTERVAL}", "value": "2s"},
        {"macro": "{$BALANCER.NODATA}", "value": "30s"},
        *further,
    ]
    templates = api.call("template.get", output=["templateid"], filter={"host": "Balancer by HTTP"})
    groups = [{"groupid": api.call("hostgroup.create", name=name)["groupids"][0]}]
    return str(api.call("host.create", host=name, groups=groups, templates=templates, macros=macros)["hostids"][0])


def values(api: Api, host: str) -> dict[str, str]:
    """The last value of each item that has one, by key."""
    items = api.call("item.get", hostids=host, output=["key_", "lastclock", "lastvalue"])
    return {item["key_"]: item["lastvalue"] for item in items if item["lastclock"] != "0"}


def unfilled(api: Api, host: str, *, pools: int, backends: int) -> list[str]:
    """What has an error or no value yet. Items that only fetch an answer keep no values."""
    filled = values(api, host)
    items = api.call("item.get", hostids=host, output=["key_", "error", "history"])
    rules = api.call("discoveryrule.get", hostids=host, output=["key_", "error"])
    triggers = api.call("trigger.get", hostids=host, output=["description", "error"])
    found = [item["key_"] for item in items if item["history"] != "0" and item["key_"] not in filled]
    found += [str(each) for each in (*items, *rules, *triggers) if each["error"]]
    discovered = sum("[" in item["key_"] for item in items)
    return found if discovered == (pools + backends) * ITEMS_OF_EACH else [f"{discovered} are discovered", *found]


def problems(api: Api, host: str) -> set[str]:
    return {problem["name"] for problem in api.call("problem.get", hostids=host, output=["name"])}


def test_zabbix_gets_all_values_from_an_idle_balancer_without_a_token(api: Api, tmp_path: Path) -> None:
    with Origin() as origin, Daemon(configuration(workers=1, ports=[origin.port]), tmp_path) as daemon:
        host = add_host(api, "quiet", daemon.admin)
        wait_for_none(lambda: unfilled(api, host, pools=1, backends=1))
        assert (values(api, host)["balancer.problems"], problems(api, host)) == ("none", set())
        api.call("host.update", hostid=host, status=_NOT_MONITORED)


def test_zabbix_gets_all_values_and_problems_from_a_balancer_with_failures(api: Api, tmp_path: Path) -> None:
    with monitored_balancer(tmp_path) as daemon:
        host = add_host(api, "troubled", daemon.admin, {"macro": "{$BALANCER.TOKEN}", "value": TOKEN, "type": _SECRET})
        wait_for_none(lambda: unfilled(api, host, pools=5, backends=7))
        os.kill(daemon.workers()[0], signal.SIGKILL)
        wanted = {
            "Balancer: A worker crashed",
            "Pool dead: No backend works",
            "Pool broken: Requests fail",
            "Backend gone of dead: Has a problem",
        }
        wait_for_none(lambda: wanted - problems(api, host))
        found = problems(api, host)
        assert [name for name in found if "of primary" in name or "idle" in name] == []
        assert [name for name in found if name.startswith("Balancer: pool dead, backend gone: ")], found

        last = values(api, host)
        assert "\npool broken" in last["balancer.problems"]
        assert last[f'balancer.backend.state["idle","{ODD_NAME}"]'] == "up"
        assert last['balancer.backend.state["primary","replica"]'] == "unhealthy"
        assert (last['balancer.pool.up["web"]'], last['balancer.pool.up["dead"]']) == ("2", "0")
        assert float(last['balancer.backend.attempts.rate["web","good"]']) > 0
        os.kill(daemon.pid, signal.SIGSTOP)  # it keeps its admin address, so Zabbix cannot reach another program there
        wait_for_none(lambda: {"Balancer: The admin address does not answer"} - problems(api, host))
