"""Entries under the first rules give the answers and the states that they gave in the release that wrote them."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from balancer.cluster.store.command import Request
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.cluster.store.snapshot import View
from balancer.cluster.store.tree import acls
from balancer.cluster.store.tree import commands as tree
from tests.support.daemons.installation import SOURCES, Installation
from tests.support.daemons.releases import RELEASES
from tests.unit.cluster.store.machine import Machine
from tests.unit.cluster.store.tree.test_tree import ANN, LOGINS, create

RELEASED = RELEASES["0.4.0"]
X509 = (tree.Acl(31, "x509", "CN=deploy"),)
REPLAY = """
import sys
from balancer.cluster.store.snapshot import Reader
reader = Reader()
reader.feed(bytes.fromhex(input()))
machine = reader.finish()
for data in map(bytes.fromhex, sys.stdin):
    while hasattr(machine, "prepare") and machine.applied_index % 2 and machine.prepare(data, 3) <= 0:
        pass
    print(machine.apply(machine.applied_index + 1, 1, data).result, machine.hash().hex(), machine.tree.events)
"""


def operation(rng: Random) -> tree.Operation:
    path, data = rng.choice(("/a", "/a", "/b", "/a/c", "/a/d", "/b/e")), rng.choice((None, b"", b"1", bytes(900)))
    acl, version = rng.choice((acls.OPEN, acls.OPEN, LOGINS, LOGINS, X509)), rng.choice((-1, -1, -1, 0))
    changes = tree.SetData(path, data, version), tree.SetAcl(path, acl, version), tree.Check(path, version)
    return rng.choice((*changes, *[create(path, rng.choice((0, 1, 3, 4)), data, acl), tree.Delete(path, version)] * 3))


def request(rng: Random) -> Request:
    session, dice = rng.choice((1, 2)), rng.random()
    if dice < 0.15:
        return tree.OpenSession(session, b"", 4_000, 5, 1)
    if dice < 0.2:
        return rng.choice((LeaseRevokeRequest(session), tree.DeleteContainers(("/a", "/b"))))
    operations = tuple(operation(rng) for _ in range(rng.randrange(1, 4))) * (2_001 if dice < 0.205 else 1)
    return tree.Write(session, 1, rng.randrange(99), (ANN,) if dice < 0.9 else (), operations)


@pytest.mark.parametrize("length", [4_000, pytest.param(40_000, marks=pytest.mark.full)])
def test_the_release_reads_our_snapshot_and_decides_alike(length: int, tmp_path: Path) -> None:
    Installation(tmp_path).put_commit(RELEASED)
    rng, machine = Random(length), Machine(quota=7_000)
    machine.do(tree.OpenSession2(1, b"", 4_000, 5, 1))
    assert not machine.do(tree.Write2(1, 1, 0, (), (create("/x", acl=X509),))).error
    snapshot = b"".join(View(machine.state).slices())
    for _ in range(length):
        machine.apply(request(rng))
    lines = "\n".join((snapshot.hex(), *(data.hex() for _, _, data in machine.entries[2:])))
    old, new = (
        subprocess.check_output(
            [sys.executable, "-c", REPLAY], input=lines, text=True, cwd=site, env=os.environ | {"PYTHONPATH": str(site)}
        )
        for site in (tmp_path, SOURCES.parent)
    )
    assert all(refusal in old for refusal in ("space exceeded", "INVALID_ACL", "failed=2000", "NOT_EMPTY", "NO_AUTH"))
    for ours, theirs in zip(new.splitlines(), old.splitlines(), strict=True):
        assert ours == theirs
