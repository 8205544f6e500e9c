"""The saved form of the record. `old_formats` reads earlier versions."""

from collections.abc import Mapping

import msgspec

from balancer.disk.saved_json import decode
from balancer.fleet.clock_reading import Reading
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployment import Deployment
from balancer.fleet.decisions.record import DecisionRecord, Position

VERSION = 4


class _Saved(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    version: int
    decisions: tuple[Decision, ...]
    deployments: tuple[Deployment, ...] = ()
    cluster: int = 0
    position: Position = Position()
    countdowns: Mapping[str, Countdown] = {}
    clocks: Reading = Reading()


def to_bytes(live: DecisionRecord) -> bytes:
    saved = _Saved(
        version=VERSION,
        decisions=live.decisions,
        deployments=tuple(live.deployments.values()),
        cluster=live.cluster,
        position=live.position,
        countdowns=live.countdowns,
        clocks=live.clocks,
    )
    return msgspec.json.encode(saved) + b"\n"


def from_bytes(data: bytes) -> DecisionRecord:
    """Raises UnreadableJsonError. Call `carried_to` next."""
    saved = decode(data, _Saved, VERSION)
    return DecisionRecord(
        decisions=saved.decisions,
        deployments={each.pool: each for each in saved.deployments},
        cluster=saved.cluster,
        position=saved.position,
        countdowns=saved.countdowns,
        clocks=saved.clocks,
    )
