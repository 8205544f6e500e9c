"""`balancer cluster snapshot`: it never leaves an incomplete file, and its errors explain what to do."""

import asyncio
import os
import socket
from functools import partial
from pathlib import Path

import msgspec
import pytest
import yaml
from click.testing import CliRunner, Result

from balancer.admin.tokens import Tokens
from balancer.cli.cluster import client as cluster_client
from balancer.cli.cluster.access import client_of
from balancer.cli.main import main
from balancer.cluster.engine.log_entry import Entry, HardState, Membership, Slot, SnapshotMark
from balancer.cluster.member.backups import backup_of
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.storage import Storage
from balancer.cluster.storage.wal_record import Identity
from balancer.credentials.cluster_token import ClusterToken, Purpose, new_token
from balancer.fleet.presence.report import Report
from balancer.fleet.protection import Keyring
from tests.support.cluster.coordination_fake import FakeGateway, Reply, refused
from tests.unit.cluster.store.machine import Machine


def snapshot(*words: str, url: str = "") -> Result:
    """Run a command. Without `url`, it must not connect to any server."""
    return CliRunner().invoke(main, ["cluster", "--endpoints", url or "unix:/nowhere", "snapshot", *words])


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    machine = Machine()
    machine.put(b"a", b"1")
    machine.grant(5)
    file = tmp_path / "whole.backup"
    file.write_bytes(b"".join(backup_of(machine.state, 7, Membership())))
    return file


def configured(folder: Path, **embedded: object) -> Path:
    member = {"name": "n1", "members": {"n1": "127.0.0.1:7001", "n2": "127.0.0.1:7002"}, "data_dir": "data"}
    file = folder / "n1.yaml"
    content = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"body": "hello"}}],
        "coordination": {"embedded": member | embedded},
    }
    file.write_text(yaml.safe_dump(content))
    return file


def served(folder: Path, reply: Reply) -> tuple[Result, list[str]]:
    """The result of `save` if the server answers with `reply`, and the files in `folder` afterwards."""

    async def scenario() -> Result:
        async with FakeGateway() as gateway:
            gateway.on("/v3/balancer/snapshot", reply)
            return await asyncio.to_thread(snapshot, "save", str(folder / "new"), url=gateway.url)

    return asyncio.run(scenario()), sorted(os.listdir(folder))


def test_the_content_of_a_backup_is_shown(backup: Path) -> None:
    result = snapshot("status", str(backup))
    assert result.exit_code == 0
    for words in ("is complete and can be restored", "keys        1", "leases      1", "index 2 of term 1"):
        assert words in result.output


def test_a_damaged_backup_is_refused_and_prepares_nothing(backup: Path, tmp_path: Path) -> None:
    backup.write_bytes(backup.read_bytes()[:-1])
    config = configured(tmp_path)
    for words in (("status", str(backup)), ("restore", str(backup), str(config))):
        result = snapshot(*words)
        assert result.exit_code == 1
        assert f"{backup}: the file is damaged or incomplete at byte" in result.output
    assert load_origin(OsDisk(str(tmp_path / "data"))) is None


def test_a_restore_prints_the_next_step(backup: Path, tmp_path: Path) -> None:
    for _ in range(2):  # repeating the command does no harm
        result = snapshot("restore", str(backup), str(configured(tmp_path)))
        assert result.exit_code == 0
        assert "Restore the same file for n2, then start all members." in result.output
    origin = load_origin(OsDisk(str(tmp_path / "data")))
    assert origin is not None
    assert origin.backup is not None


def test_a_restore_needs_a_configuration_without_join_and_an_empty_data_directory(backup: Path, tmp_path: Path) -> None:
    assert "remove `join: true`" in snapshot("restore", str(backup), str(configured(tmp_path, join=True))).output
    assert "no such file" in snapshot("restore", str(backup), str(tmp_path / "other.yaml")).output
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "wal-0000000000000000.log").write_bytes(b"votes")
    result = snapshot("restore", str(backup), str(configured(tmp_path)))
    assert result.exit_code == 1
    assert f"{tmp_path / 'data'}: " in result.output
    assert "wal-0000000000000000.log" in result.output


def with_token(folder: Path, *tokens: str, members: str = "127.0.0.1") -> Path:
    (folder / "token").touch(0o600)
    (folder / "token").write_text("\n".join(tokens))
    member = f"{{members: [{members}], address: 127.0.0.1, data_dir: data, token_file: token}}"
    (folder / "n1.yaml").write_text(f"coordination: {{embedded: {member}}}")
    return folder / "n1.yaml"


@pytest.mark.parametrize("evidence", ["report", "site"])
def test_a_backup_needs_its_token_or_an_explicit_word(tmp_path: Path, evidence: str) -> None:
    old, new, machine = new_token(), new_token(), Machine()
    token = ClusterToken((old,))
    if evidence == "report":
        machine.put(b"/balancer/reports/n1", msgspec.json.encode(Report(release="1", tokens=token.fingerprints)))
    else:
        key, content = b"/balancer/shared/history/site", b'{"history":[{"number":1,"digest":"d"}]}'
        ring = Keyring(Tokens(token.keys(Purpose.SIGNING)[0].hex()))
        signature = ring.sign(key, machine.state.revision + 1, 1, content)
        machine.put(key, b'{"version":1,"content":%b,"signature":"%b"}' % (content, signature.encode()))
    backup = tmp_path / "backup"
    backup.write_bytes(b"".join(backup_of(machine.state, 7, Membership())))
    named = token.fingerprints[0] if evidence == "report" else "cluster:site"
    assert (token.fingerprints[0] in snapshot("status", str(backup)).output) == (evidence == "report")

    refusal = snapshot("restore", str(backup), str(with_token(tmp_path, new)))
    assert refusal.exit_code == 1
    assert all(words in refusal.output for words in (named, "second line", "--without-token"))
    assert not (tmp_path / "data").exists()

    forced = snapshot("restore", str(backup), str(with_token(tmp_path, new)), "--without-token")
    assert (forced.exit_code, "warning: the backup needs" in forced.output) == (0, True)
    advised = snapshot("restore", str(backup), str(with_token(tmp_path, new, old)))
    assert (advised.exit_code, "the backup needs" in advised.output) == (0, False)


def test_a_machine_that_has_joined_by_starting_is_told_to_do_so_again(backup: Path, tmp_path: Path) -> None:
    result = snapshot("restore", str(backup), str(with_token(tmp_path, new_token(), members="127.0.0.2")))
    assert result.exit_code == 1
    assert "Start it with an empty data directory" in result.output
    assert "join: true" not in result.output


def test_a_file_and_a_configuration_in_the_wrong_order_are_recognised(backup: Path, tmp_path: Path) -> None:
    result = snapshot("restore", str(configured(tmp_path)), str(backup))
    assert result.exit_code == 1
    assert "n1.yaml: this is not a backup" in result.output


def test_an_interrupted_backup_leaves_no_file(tmp_path: Path) -> None:
    result, files = served(tmp_path, Reply(lines=["part"], then="cut"))
    assert (result.exit_code, files) == (2, [])
    assert "the backup from http://127.0.0.1:" in result.output
    assert "is incomplete" in result.output


def test_an_incomplete_backup_does_not_replace_the_previous_backup(tmp_path: Path) -> None:
    (tmp_path / "new").write_text("the last one")
    result, files = served(tmp_path, Reply(lines=["part"], then="end"))
    assert (result.exit_code, files) == (1, ["new"])
    assert (tmp_path / "new").read_text() == "the last one"


def test_the_command_refuses_to_back_up_an_external_etcd(tmp_path: Path) -> None:
    result, files = served(tmp_path, refused(404, 5, "Not Found"))
    assert (result.exit_code, files) == (1, [])
    assert "`etcdctl snapshot save`" in result.output


def test_the_output_explains_the_offline_backup_if_no_member_is_reachable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_client, "client_of", partial(client_of, timeout=0.3))
    with socket.socket() as closed:  # this port belongs to the test, and refuses connections
        closed.bind(("127.0.0.1", 0))
        result = snapshot("save", str(tmp_path / "new"), url=f"http://127.0.0.1:{closed.getsockname()[1]}")
    assert result.exit_code == 2
    assert "balancer cluster snapshot save FILE --data-dir DIR" in result.output


def test_a_directory_without_a_member_is_refused(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    result = snapshot("save", str(tmp_path / "new"), "--data-dir", str(tmp_path / "data"))
    assert result.exit_code == 1
    assert "no data of a member" in result.output
    assert sorted(os.listdir(tmp_path)) == ["data"]
    assert os.listdir(tmp_path / "data") == []


def test_the_rescue_of_a_log_with_a_gap_reports_what_it_left_out(tmp_path: Path) -> None:
    storage = Storage.create(OsDisk(str(tmp_path / "data")), Identity(7, 1, b"u" * 16), SnapshotMark())
    storage.append(HardState(1, 2, 0), slots=[Slot(1, Entry(index, 1)) for index in (1, 2, 3, 6, 7, 8, 20)])
    storage.append(HardState(1, 2, 1))
    storage.sync()
    storage.close()
    result = snapshot("save", str(tmp_path / "new"), "--data-dir", str(tmp_path / "data"))
    assert result.exit_code == 0, result.output
    assert "The log has a gap after entry 3. The 4 entries after the gap were left out" in result.output
    assert "The last 2 entries before the gap are included" in result.output


@pytest.mark.parametrize(("last_term", "is_exception"), [(1, True), (3, False)])
def test_a_rescue_reports_if_the_log_is_newer_than_its_term(tmp_path: Path, last_term: int, is_exception: bool) -> None:
    """The leader of ballot 3 has proposed entry 2. Another member may have an outdated entry 2 of term 2."""
    storage = Storage.create(OsDisk(str(tmp_path / "data")), Identity(7, 1, b"u" * 16), SnapshotMark())
    storage.append(HardState(3, 2, 0), slots=[Slot(3, Entry(1, 1)), Slot(3, Entry(2, last_term))])
    storage.sync()
    storage.close()
    result = snapshot("save", str(tmp_path / "new"), "--data-dir", str(tmp_path / "data"))
    assert result.exit_code == 0, result.output
    assert ("to each backup with a term below 3 and an index up to 2." in result.output) is is_exception
