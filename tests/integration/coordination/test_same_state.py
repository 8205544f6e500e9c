"""Members of two releases reach the same state from the same log, down to the bytes of their snapshots."""

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from balancer.cluster.store.command import Command, RegisterSession, Request, encode
from balancer.cluster.store.requests import (
    CompactionRequest,
    Compare,
    CompareTarget,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from tests.support.daemons.installation import SOURCES, Installation
from tests.support.daemons.releases import BASELINE

_PROGRAM = Path(__file__).with_name("state_of_any_release.py")
_KEYS = 40
_MANY = 100  # operations in one transaction


def key(rng: Random) -> bytes:
    return b"key/%02d" % rng.randrange(_KEYS)


def put(rng: Random) -> PutRequest:
    return PutRequest(key(rng), bytes(rng.randrange(50)), lease=rng.choice((0, 0, 0, 1, 2)), prev_kv=rng.random() < 0.3)


def deletion(rng: Random) -> DeleteRangeRequest:
    return DeleteRangeRequest(key(rng), rng.choice((b"", b"", key(rng), b"\0")), prev_kv=rng.random() < 0.3)


def transaction(rng: Random) -> TxnRequest:
    compare = Compare(target=CompareTarget.VERSION, key=key(rng), version=rng.randrange(3))
    operations = RequestOp(request_put=put(rng)), RequestOp(request_delete_range=deletion(rng))
    return TxnRequest((compare,), operations, operations[:1])


def many_keys(rng: Random) -> TxnRequest:
    """Put many keys. Ten such requests make enough keys for a deletion that a member does in several steps."""
    start = rng.randrange(1_000) * _MANY
    puts = (PutRequest(b"many/%06d" % number, lease=rng.choice((0, 3))) for number in range(start, start + _MANY))
    return TxnRequest((), tuple(RequestOp(request_put=one) for one in puts), ())


def request(rng: Random, revision: int) -> Request:
    dice = rng.random()
    if dice < 0.4:
        return put(rng)
    if dice < 0.5:
        return deletion(rng)
    if dice < 0.7:
        return transaction(rng)
    if dice < 0.85:
        return many_keys(rng)
    if dice < 0.86:
        return DeleteRangeRequest(b"many/", b"many0")
    if dice < 0.95:
        return LeaseGrantRequest(TTL=60, ID=rng.randrange(1, 4))
    if dice < 0.97:
        return LeaseRevokeRequest(rng.randrange(1, 4))
    return CompactionRequest(max(revision - 20, 1))


def log_of(rng: Random, length: int) -> list[bytes]:
    """Return entries as members write them: with and without sessions, and some of them twice."""
    first: tuple[Request, ...] = (RegisterSession(), *(LeaseGrantRequest(TTL=60, ID=lease) for lease in (1, 2, 3)))
    entries = [encode(Command(0, 1, 0, each)) for each in first]
    for number in range(len(entries), length):
        if rng.random() < 0.05:
            entries.append(rng.choice(entries[-10:]))
        else:
            session = rng.choice((0, 1))
            entries.append(encode(Command(session, number if session else 0, 0, request(rng, number))))
    return entries


def states(log: list[bytes], site: Path) -> str:
    """Apply the log with the code in the folder `site`. Returns the digests of its snapshots."""
    done = subprocess.run(
        [sys.executable, str(_PROGRAM)],
        input="\n".join(entry.hex() for entry in log),
        text=True,
        stdout=subprocess.PIPE,
        check=True,
        cwd=site,
        env={**os.environ, "PYTHONPATH": str(site)},
    )
    return done.stdout


@pytest.mark.parametrize("length", [600, pytest.param(4_000, marks=pytest.mark.full)])
def test_two_releases_reach_the_same_state_from_the_same_log(length: int, tmp_path: Path) -> None:
    log = log_of(Random(length), length)
    Installation(tmp_path).put_commit(BASELINE)
    old = states(log, tmp_path)
    assert len(old.splitlines()) == 6
    assert states(log, SOURCES.parent) == old
