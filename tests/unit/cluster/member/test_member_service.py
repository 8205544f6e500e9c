"""The service of a member, without the code that adds its commands to the log."""

import asyncio
import gc
import tracemalloc
from random import Random
from types import SimpleNamespace
from typing import Self, cast

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.bootstrap_rules import encode_members
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.member_service import MemberService
from balancer.cluster.member.peer_survey import PeerSurvey
from balancer.cluster.member.proposals import Done
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.store.command import Command, encode
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import LEASE_NOT_FOUND, NO_SPACE
from balancer.cluster.store.requests import PutRequest
from balancer.cluster.store.state_machine import StateMachine


class Refusing:
    """Replaces a driver and its replica, and refuses all requests."""

    disk_wait = slow_sync = 0.0

    def __init__(self) -> None:
        membership = SimpleNamespace(learners=())
        status = SimpleNamespace(term=1, leader=1, last_index=1, applied=1, membership=membership)
        self.node = SimpleNamespace(status=lambda: status)

    @property
    def replica(self) -> Self:
        return self

    def poke(self) -> None:
        return

    def submit(self, request: object, now: float, deadline: float, done: Done, *, caller: object) -> None:
        done(LEASE_NOT_FOUND.error())


async def is_refused(service: MemberService, request: PutRequest) -> bool:
    try:
        await service.put(request)
    except CoordinationError:
        return True
    return False


def test_a_refused_request_is_freed_without_the_garbage_collector() -> None:
    """The garbage collector of a member runs so seldom that thousands of requests would stay in memory."""

    async def scenario() -> int:
        service = MemberService(StateMachine(), Random(1), least_ttl=1, cluster_id=1, node_id=1, client="")
        service.drive(cast("Driver", Refusing()))
        for _ in range(10):
            assert await is_refused(service, PutRequest(b"a", bytes(1_000_000), lease=9))
        return tracemalloc.get_traced_memory()[0]

    gc.disable()
    tracemalloc.start()
    try:
        assert asyncio.run(scenario()) < 1_000_000
    finally:
        tracemalloc.stop()
        gc.enable()


def test_the_status_of_a_member_reports_a_full_store() -> None:
    async def errors(quota: int) -> tuple[str, ...]:
        machine = StateMachine(quota=quota)
        machine.apply(1, 1, encode(Command(0, 0, 0, PutRequest(b"a", bytes(1_000)))))
        service = MemberService(machine, Random(1), least_ttl=1, cluster_id=1, node_id=1, client="")
        service.drive(cast("Driver", Refusing()))
        return (await service.status()).errors

    assert asyncio.run(errors(2_000)) == ()
    assert asyncio.run(errors(1_300)) == (NO_SPACE.message,)


def test_the_regular_survey_asks_only_the_voters() -> None:
    members = {f"n{n}:1": Member(n, f"n{n}", f"n{n}:1", bytes([n]) * 16) for n in range(1, 6)}
    asked: list[str] = []

    async def ask(address: str, _question: Ask) -> Answer:
        asked.append(address)
        return Answer(members[address].name, members[address].uuid, applied=1, links=(1, 2, 3))

    async def scenario() -> None:
        driver = Refusing()
        driver.node.status().membership = Membership((1, 2, 3), (4, 5), encode_members([*members.values()]))
        service = MemberService(StateMachine(), Random(1), least_ttl=1, cluster_id=1, node_id=1, client="")
        service.drive(cast("Driver", driver))
        service.survey_by(PeerSurvey(Ask("n1", members["n1:1"].uuid), ask), lambda: (2, 3))
        await service.update_tolerance()
        assert asked == ["n2:1", "n3:1"]
        assert service.tolerance is not None
        assert (service.tolerance.failures, service.tolerance.learners) == (1, ("n4", "n5"))
        assert [peer.ID for peer in (await service.peer_states()).peers] == [2, 3, 4, 5]

    asyncio.run(scenario())
