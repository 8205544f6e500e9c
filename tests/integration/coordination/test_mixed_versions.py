"""A cluster in which n1 runs today's code and the others the baseline. Each side reads what the other one writes."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.integration.coordination.test_cluster_token import Site, cluster
from tests.support.cluster.three_balancers import NAMES
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.scripted import Origin, ok

pytestmark = [pytest.mark.ci, pytest.mark.timeout(600)]

SIDES = ("n1", "n2")


class Mixed(Site):
    def __init__(self, folder: Path, stage: str) -> None:
        self.baseline = Installation(folder / "baseline")
        self.baseline.put_commit(BASELINE)
        super().__init__(folder, stage, ())

    def options(self, name: str) -> dict[str, Any]:
        return {"environ": None if name == "n1" else self.baseline.environ, "current_folder": self.folder / name}

    def backends(self, name: str, pool: str) -> list[dict[str, Any]]:
        return [each for one in self.shown(name, "pools")["pools"] if one["name"] == pool for each in one["backends"]]

    def until_all_have(self, pool: str, field: str, values: Sequence[object]) -> None:
        self.until(lambda: all([each[field] for each in self.backends(name, pool)] == values for name in NAMES))


@pytest.mark.parametrize("stage", ["token", pytest.param("former", marks=pytest.mark.full)])
def test_a_push_a_drain_a_deployment_and_a_rotation_pass(tmp_path: Path, stage: str) -> None:
    """In the stage `former`, the admin token signs and encrypts the verdicts, and there is no token to rotate."""
    with Origin() as blue, Origin() as green, Origin() as added, Mixed(tmp_path, stage) as site:
        for origin in (blue, green, added):
            origin.fallback = lambda talk, _: bool(talk.send(ok(b"")))
        site.until_settled()
        assert len({row["version"] for row in site.shown("n1", "cluster/balancers")["balancers"]}) == 2
        for name in SIDES:
            site.push(blue, f"from {name}", at=name)
        site.add_backend(added)
        site.until_all_have("other", "name", ["127.0.0.1:1", "added"])
        for name, other in (SIDES, SIDES[::-1]):
            site.done("drain", "other", "added", "--cluster", "--wait", at=name)
            site.until_all_have("other", "drained", [False, True])
            site.done("undrain", "other", "added", "--cluster", at=other)
            site.until_all_have("other", "drained", [False, False])
        for name, origin in zip(SIDES, (green, blue), strict=True):
            site.done("deploy", "app", f"127.0.0.1:{origin.port}", "--cluster", at=name)
            site.until_all_have("app", "name", [f"127.0.0.1:{origin.port}"])
        for name, origin in zip(SIDES, (green, blue), strict=True):
            site.done("deploy", "app", "--back", "--cluster", at=name)
            site.until_all_have("app", "name", [f"127.0.0.1:{origin.port}"])
        if stage == "token":
            cluster("token", site.token, "--rotate")
            site.distribute(*NAMES)
            for name in SIDES:
                site.until_problem(name, "is no longer needed")
            site.finish()
            site.distribute(*NAMES)
            site.until_settled()
            for name in SIDES:
                site.push(blue, f"with the new token, from {name}", at=name)
        assert "Traceback" not in site.said()
        assert not [event for daemon in site.daemons.values() for event in daemon.events("cluster.key_ignored")]
