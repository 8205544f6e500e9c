"""`balancer status` of many pools asks for an excerpt, which must give the same lines as the whole one."""

import re
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from balancer.admin.pool_summary import PoolSummary, summary_of
from balancer.admin.problems.kinds import Problem
from balancer.admin.status import TABLES_MAX, PoolStatus
from balancer.cli.main import main
from balancer.cli.pool_lines import pool_lines
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.network.ports import free_ports
from tests.support.origins.echo_origin import running_origins


class Answer(msgspec.Struct):
    pools: list[PoolStatus]
    problems: list[Problem]
    summaries: list[PoolSummary] = []

    def shown(self) -> list[str]:
        summaries = self.summaries or [summary_of(pool) for pool in self.pools]
        return [*pool_lines(summaries), *(f"{problem.place} {problem.kind}" for problem in self.problems)]


@pytest.mark.ci
def test_an_excerpt_has_the_same_lines_and_problems(tmp_path: Path) -> None:
    def answer(query: str) -> Answer:
        return msgspec.json.decode(get(daemon.admin_address, f"/api/v1/pools{query}")[1], type=Answer)

    def status(*words: str) -> str:
        return CliRunner().invoke(main, ["status", "--admin", daemon.admin, *words]).output

    with running_origins(1) as (port,):
        ports = {f"p{number}": port for number in range(TABLES_MAX)} | {"dead": free_ports(1)[0]}
        settings = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in ports],
            "pools": {name: {"backends": [f"127.0.0.1:{each}"]} for name, each in ports.items()},
        }
        with Daemon(settings, tmp_path) as daemon:
            assert (
                CliRunner().invoke(main, ["drain", "--admin", daemon.admin, "p1", f"127.0.0.1:{port}"]).exit_code == 0
            )
            assert get(daemon.address("web"), "/p0?size=1")[0] == 200
            assert get(daemon.address("web"), "/dead")[0] >= 500
            assert wait_until(lambda: answer("").pools[-1].backends[0].last_minute.errors, PATIENCE)
            assert wait_until(lambda: answer("?summary=1").shown() == answer("").shown(), PATIENCE)
            assert answer("?summary=1").pools == answer("?only=").pools == []
            assert [pool.name for pool in answer("?only=dead&only=p0").pools] == ["p0", "dead"]
            assert re.search(r"\np0 +1/1 up .*\np2 +0/1 up, 1 unchecked", status(), re.DOTALL)
            assert "clients: 1 request, 0 failed" in status("p0")
            assert "pool p1: " in status("--problems")
            assert "unknown pool a&b" in status("a&b")
