"""A refused upgrade names the steps for the form of the membership."""

from pathlib import Path

import msgspec
import pytest

from balancer.cluster.member.bootstrap import save_origin
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.procedures import MOVE, START_EMPTY
from balancer.cluster.storage.disk import OsDisk
from balancer.config.model import Bind, EmbeddedCluster
from balancer.daemon.member_process import upgrade_check
from balancer.daemon.member_process.predecessor_member import PredecessorMember
from balancer.daemon.processes.exit_codes import UnableError


@pytest.mark.parametrize("automatic", [False, True])
@pytest.mark.parametrize("change", [{"data_dir": "/nonexistent"}, {"members": {"n1": "10.0.0.9:7001"}}])
def test_only_a_manual_membership_gets_the_manual_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: dict[str, object], automatic: bool
) -> None:
    bind, folder = Bind(host="10.0.0.1", port=7001), str(tmp_path)
    members = {"n1": "10.0.0.1:7001"}
    before = EmbeddedCluster(name="n1", members=members, client=bind, peer=bind, data_dir=folder, automatic=automatic)
    save_origin(OsDisk(folder), Origin("n1", b"1" * 16, 5, 1, begun=True))
    monkeypatch.setattr(upgrade_check, "member_below", lambda _: PredecessorMember(before, folder))
    with pytest.raises(UnableError) as refused:
        upgrade_check.check_member(msgspec.structs.replace(before, **change), 1, ())
    assert any(steps in str(refused.value) for steps in (START_EMPTY, MOVE)) == automatic
    assert ("then set `join: true`" in str(refused.value) or "members add" in str(refused.value)) != automatic
