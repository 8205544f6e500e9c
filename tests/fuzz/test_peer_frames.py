"""Fuzzes frames between members: with a few inputs by default, and with many in CI and on request.

One test plants faults, to show that the fuzzer finds them.
"""

from collections.abc import Callable

import pytest

from balancer.cluster.peers import frames as peer_frames
from balancer.cluster.peers import hello as peer_hello
from balancer.cluster.peers.frames import FrameReader, Seal
from balancer.cluster.peers.hello import Handshake
from tests.fuzz.findings import FindingError
from tests.fuzz.peer_frames import CAMPAIGN
from tests.support.running.tiers import others_in_full, scaled

SEED = 20261121


def check_variety(labels: dict[str, int], count: int) -> None:
    """Check that each kind of input occurs, both valid and damaged."""
    assert sum(labels.values()) == count
    assert {label.partition(",")[0] for label in labels} >= {"sealed", "plain"}
    assert labels["handshake: accepted, good"] > count / 200
    assert labels["handshake: refused"] > count / 50
    assert labels["sealed, none: read"] > count / 50
    assert labels["plain, none: read"] > count / 50
    assert len({label.partition(":")[0] for label in labels}) > 20


def test_a_few_random_inputs_cause_no_fault() -> None:
    CAMPAIGN.run(SEED, 400)


@pytest.mark.ci
@pytest.mark.parametrize("count", others_in_full([2_000, 6_000]))
def test_a_short_run_of_random_inputs_causes_no_fault(count: int) -> None:
    check_variety(CAMPAIGN.run(SEED, count), count)


@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
def test_a_long_run_of_random_inputs_causes_no_fault() -> None:
    check_variety(CAMPAIGN.run(SEED + 1, scaled(25_000), jobs=2), scaled(25_000))


def test_the_same_seed_and_number_generate_the_same_input() -> None:
    assert CAMPAIGN.run(5, 300) == CAMPAIGN.run(5, 300)
    assert CAMPAIGN.run(5, 300) != CAMPAIGN.run(6, 300)


def _raw(decode: Callable[[bytes], object], payload: bytes) -> object:
    return decode(payload)


def _cut_short(reader: FrameReader) -> bytes | None:
    payload = _TAKE(reader)
    return payload[:-1] if payload else payload


_TAKE = FrameReader.take
_FEED = FrameReader.feed


def _forgetful(reader: FrameReader, data: bytes) -> None:
    reader._data, reader._position = b"", 0
    _FEED(reader, data)


def _checks_without(*names: str) -> dict[type, object]:
    return {kind: check for kind, check in peer_frames._CHECKS.items() if kind.__name__ not in names}


PLANTS: dict[str, tuple[object, str, object]] = {
    "a mac that is not looked at": (Seal, "verify", lambda seal, payload, mac: bool(seal.mac(payload)) or True),
    "frames that are not numbered": (Seal, "mac", lambda seal, payload: bytes(peer_frames.MAC_SIZE)),
    "errors of the decoder that get through": (peer_frames, "_decoded", _raw),
    "entries that are not looked at": (peer_frames, "_CHECKS", _checks_without("Append")),
    "snapshots' parts that are not looked at": (
        peer_frames,
        "_CHECKS",
        _checks_without("SnapshotChunk", "FetchedChunk"),
    ),
    "proposals that are not looked at": (peer_frames, "_CHECKS", _checks_without("Accept")),
    "promises that are not looked at": (peer_frames, "_CHECKS", _checks_without("Promise")),
    "numbers that are not looked at": (peer_frames, "INT_MAX", 2**64),
    "a payload that loses its end": (FrameReader, "take", _cut_short),
    "a reader that forgets the beginning of a frame": (FrameReader, "feed", _forgetful),
    "a proof that is not looked at": (Handshake, "_mac", lambda handshake, role: b"constant"),
}


@pytest.mark.ci
@pytest.mark.parametrize("plant", PLANTS)
def test_a_planted_fault_is_found(plant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    where, name, what = PLANTS[plant]
    monkeypatch.setattr(where, name, what)
    with pytest.raises(FindingError, match="--replay"):
        CAMPAIGN.run(SEED, 6_000)


def test_the_generated_frames_include_hello_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_hello, "_decode", lambda payload: peer_frames.decode_frame(payload))
    with pytest.raises(FindingError, match="handshake"):
        CAMPAIGN.run(SEED, 300)
