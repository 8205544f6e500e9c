"""The manual's steps for replacing the secret of a running cluster."""

from pathlib import Path
from typing import Any

from tests.support.cluster.three_balancers import NAMES, Three
from tests.support.daemons.upgrades import upgrade


def test_a_cluster_keeps_working_while_its_secret_is_replaced(tmp_path: Path) -> None:
    def with_secret(name: str) -> dict[str, Any]:
        return {"coordination": {"embedded": {"peer_secret_file": str(tmp_path / f"{name}.secret")}}}

    for name in NAMES:
        (tmp_path / f"{name}.secret").write_text("old" * 8)
    with Three(tmp_path, extra=with_secret) as three:
        assert three.serving()
        for name in NAMES:
            (tmp_path / f"{name}.secret").write_text("new" * 8)
        assert three.serving()
        assert upgrade(three.daemons["n1"])[0] == 200
        assert three.serving(), "members that started with the old secret accept the new one"
