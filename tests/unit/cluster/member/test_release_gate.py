"""A new kind of command waits until all members can apply it. Members that lack a needed kind cannot join."""

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from balancer.cluster.engine.log_entry import BASE_KIND, Entry, EntryKind
from balancer.cluster.engine.ready import Ready
from balancer.cluster.member import release_gate
from balancer.cluster.member.bootstrap import load_origin, save_origin
from balancer.cluster.member.bootstrap_rules import Origin
from balancer.cluster.member.release_gate import GuardedLog, ReleaseGate
from balancer.cluster.peers.frames import Member
from balancer.cluster.peers.hello import NONCE_SIZE, Handshake, Hello, HelloError, PeerIdentity, Proof, Purpose
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import IdentityError
from balancer.cluster.store.errors import Code, CoordinationError

OLD, NEW = BASE_KIND, BASE_KIND + 1
MEMBERS = tuple(Member(number, f"n{number}", f"10.0.0.{number}:7001", bytes([number]) * 16) for number in (3, 2, 1))
ORIGIN = Origin("n1", b"1" * 16, 5, 1, MEMBERS, begun=True)


def gate_of(folder: Path, kinds: dict[int, int]) -> ReleaseGate:
    disk = OsDisk(str(folder))
    save_origin(disk, ORIGIN)
    return ReleaseGate(disk, ORIGIN, kinds.get)


# ---- the first command


@pytest.mark.parametrize(
    ("kinds", "reasons"),
    [
        ({2: NEW, 3: OLD}, "n3 does not: upgrade it"),
        ({3: NEW}, "n2 has not connected to n1 yet: start it, or remove it"),
        ({2: OLD}, "n2 does not: upgrade it; n3 has not connected to n1 yet: start it, or remove it"),
    ],
)
def test_the_error_for_a_new_command_names_the_members_that_must_be_upgraded(
    kinds: dict[int, int], reasons: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(release_gate, "PATIENCE", 0.0)
    gate = gate_of(tmp_path, kinds)
    with pytest.raises(CoordinationError) as refused:
        asyncio.run(gate.open(NEW, lambda: MEMBERS))
    assert refused.value.code is Code.FAILED_PRECONDITION
    assert refused.value.message == f"all members must know this command. {reasons}"
    assert gate.needed_kind() == OLD, "older members may still connect"


def test_a_member_waits_for_members_that_connect_a_little_later(tmp_path: Path) -> None:
    kinds: dict[int, int] = {2: NEW}
    gate = gate_of(tmp_path, kinds)

    async def scenario() -> None:
        opening = asyncio.ensure_future(gate.open(NEW, lambda: MEMBERS))
        await asyncio.sleep(0)
        assert not gate.allows(NEW)
        kinds[3] = NEW
        await opening

    asyncio.run(scenario())
    assert gate.allows(NEW)


def test_the_releases_of_the_members_are_checked_only_for_the_first_new_command(tmp_path: Path) -> None:
    kinds: dict[int, int] = {2: NEW, 3: NEW}
    gate = gate_of(tmp_path, kinds)
    asyncio.run(gate.open(NEW, lambda: MEMBERS))
    assert gate.needed_kind() == NEW
    kinds.clear()
    asyncio.run(gate.open(NEW, lambda: MEMBERS))


def test_todays_commands_wait_for_no_member(tmp_path: Path) -> None:
    gate = gate_of(tmp_path, {})
    assert all(gate.allows(kind) for kind in EntryKind)


def test_a_member_remembers_a_new_kind_after_a_restart(tmp_path: Path) -> None:
    gate = ReleaseGate(OsDisk(str(tmp_path)), msgspec.structs.replace(ORIGIN, newest_kind=NEW), {}.get)
    assert gate.needed_kind() == NEW


# ---- the data directory


class Log:
    """Records the newest kind of command in the origin at each write."""

    def __init__(self, folder: Path) -> None:
        self.disk = OsDisk(str(folder))
        self.kinds: list[int] = []

    def write(self, readys: Sequence[Ready]) -> None:
        origin = load_origin(self.disk)
        assert origin is not None
        self.kinds.append(origin.newest_kind)

    def idle(self) -> None:
        return


def ready(*kinds: EntryKind) -> Ready:
    return Ready(number=1, entries=tuple(Entry(index, 1, kind) for index, kind in enumerate(kinds, 1)))


def test_the_origin_is_saved_before_the_first_entry_of_a_kind_is_written(tmp_path: Path) -> None:
    gate, log = gate_of(tmp_path, {}), Log(tmp_path)
    guarded = GuardedLog(log, gate)
    guarded.write([ready(EntryKind.COMMAND, EntryKind.MEMBERSHIP)])
    guarded.write([ready(EntryKind.COMMAND), ready(EntryKind.COMMAND, BASE_KIND)])
    guarded.write([ready(EntryKind.COMMAND)])
    assert log.kinds == [EntryKind.MEMBERSHIP, BASE_KIND, BASE_KIND]
    gate.save(removed=True)
    assert load_origin(log.disk) == msgspec.structs.replace(ORIGIN, newest_kind=BASE_KIND, removed=True)


def test_data_of_a_later_release_is_refused(tmp_path: Path) -> None:
    disk = OsDisk(str(tmp_path))
    save_origin(disk, msgspec.structs.replace(ORIGIN, newest_kind=max(EntryKind) + 1))
    with pytest.raises(IdentityError, match="install the newer release again"):
        load_origin(disk)


# ---- the handshake


def shake(one: Handshake, two: Handshake) -> None:
    """Pass the messages of both sides on until one refuses or both accept."""
    sent = one.begin()
    sides = [two, one]
    while sent:
        at, answers = 0, b""
        while at < len(sent):
            size = int.from_bytes(sent[at : at + 4], "little")
            answers += sides[0].take(sent[at + 4 : at + 4 + size])
            at += 4 + size
        sent = answers
        sides.reverse()


@pytest.mark.parametrize("purpose", ["link", "ask"])
@pytest.mark.parametrize("old_connects", [True, False])
def test_an_outdated_member_is_refused_with_the_step_to_take(old_connects: bool, purpose: Purpose) -> None:
    identity = PeerIdentity(5, 2, b"2" * 16, "n2", newest_kind=BASE_KIND - 1)
    old = Handshake(identity, os.urandom(NONCE_SIZE), purpose=purpose)
    new = Handshake(PeerIdentity(5, 1, b"1" * 16, "n1"), os.urandom(NONCE_SIZE), purpose=purpose)
    with pytest.raises(HelloError, match=r"the release of n2 is too old.* restart it once; its data is kept"):
        shake(*((old, new) if old_connects else (new, old)))


def test_a_peer_that_sends_no_newest_kind_gets_the_same_refusal() -> None:
    hello = Hello(1, 1, "link", 5, 2, b"2" * 16, "n2", bytes(NONCE_SIZE), False, "10.0.0.2:7001")
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(hello))[:-2]
    side = Handshake(PeerIdentity(5, 1, b"1" * 16, "n1", engine="paxos"), bytes(NONCE_SIZE))
    side.take(msgspec.msgpack.encode(fields))
    with pytest.raises(HelloError, match="the release of n2 is too old"):
        side.take(msgspec.msgpack.encode(Proof(b"")))
