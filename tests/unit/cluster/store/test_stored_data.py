"""Logs and backups that released versions wrote give the same answers and states today (tests/released/README.md)."""

import hashlib
import json
import lzma
from pathlib import Path

import msgspec
import pytest

from balancer.cluster.member.restored_start import read_state
from balancer.cluster.storage.backup_file import Backup
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.state_machine import StateMachine
from tests.unit.cluster.store.machine import copy_of

pytestmark = pytest.mark.ci

FOLDER = Path(__file__).parents[3] / "released"


@pytest.mark.parametrize("in_steps", [False, True])
@pytest.mark.parametrize("commit", ["4896d45", "461462e"], ids=["keys", "first rules of the tree"])
def test_a_stored_log_replays_with_the_answers_that_its_clients_got(commit: str, in_steps: bool) -> None:
    log = json.loads(lzma.decompress((FOLDER / commit / "log.json.xz").read_bytes()))
    machine = StateMachine(quota=log["quota"])
    digest, digests = hashlib.sha256(), []
    for index, data in enumerate(map(bytes.fromhex, log["entries"]), 1):
        while in_steps and machine.prepare(data, 3) <= 0:
            pass
        result = machine.apply(index, 1, data).result
        answer = result.message if isinstance(result, CoordinationError) else result
        events = [(event.type, event.path, event.acl) for event in machine.tree.events]
        digest.update(msgspec.json.encode(answer) + machine.hash() + msgspec.json.encode(events))
        if index % 100 == 0:
            digests.append(digest.hexdigest()[:16])
            machine = copy_of(machine) if in_steps else machine
    assert digests == log["digests"]


@pytest.mark.parametrize("file", sorted(FOLDER.glob("*/backup.xz")), ids=lambda file: file.parent.name)
def test_a_stored_backup_has_all_keys_nodes_and_users(file: Path) -> None:
    data = lzma.decompress(file.read_bytes())
    machine = read_state(Backup(file.name, lambda offset, size: data[offset : offset + size]))
    expected = json.loads(file.with_name("expected.json").read_text())

    keys = {}
    for kv in machine.range(RangeRequest(b"\0", b"\0")).kvs:
        value = kv.value.decode() if len(kv.value) < 1000 else len(kv.value)
        keys[kv.key.decode()] = [value, kv.create_revision, kv.mod_revision, kv.version]
    assert of_users(keys) == of_users(expected["keys"])

    for path, fields in expected.get("nodes", {}).items():
        node, stat = machine.tree.node(path), machine.tree.stat(path)
        assert [node.data.decode(), stat.czxid, stat.mzxid, stat.version, stat.cversion, len(node.acl)] == fields

    users = machine.users
    assert {name: list(users.user(name).roles) for name in users.user_names()} == expected.get("users", {})


def of_users(keys: dict[str, list[object]]) -> dict[str, list[object]]:
    return {key: fields for key, fields in keys.items() if not key.startswith("/balancer/")}
