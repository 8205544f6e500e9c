"""The member process. It runs the consensus and the API of the embedded cluster, and never carries traffic.

The supervisor starts it with `python -m balancer.daemon.member ORDERS`. ORDERS is a `MemberStart` in JSON. If the
channel to the supervisor closes, the member stops at once, because no process would restart it after a failure.

Exit codes:
- 0: the member was asked to stop.
- 75: the supervisor should start it again.
- 77: the member was removed from the cluster. A restart would not help.
- 78: the data of the member is suspect or missing. A restart would not help.
"""

import asyncio
import contextlib
import socket
import sys
from pathlib import Path

import msgspec
import uvloop

from balancer.clock import monotonic
from balancer.cluster.engine.status import Status
from balancer.cluster.member.bootstrap import StartRefusedError
from balancer.cluster.member.member import MemberSettings, RunningMember
from balancer.cluster.member.member_service import MemberService
from balancer.cluster.peers.hello import check_secret
from balancer.cluster.storage.errors import EXIT_TRANSIENT
from balancer.daemon.member_process.founding_guard import check_founding, founding_obstacle
from balancer.daemon.processes.process_setup import (
    CycleCollector,
    collect_in_short_steps,
    ignore_signals,
    settle_memory,
)
from balancer.fleet.member.messages import (
    REPORT_EVERY,
    MemberAdmin,
    MemberConfirm,
    MemberConfirmed,
    MemberConnection,
    MemberKeys,
    MemberLogLevel,
    MemberMessage,
    MemberPrefixes,
    MemberReady,
    MemberReport,
    MemberRevocations,
    MemberStart,
    MemberStop,
    MemberWaits,
)
from balancer.telemetry import events, logs, standard_streams
from balancer.telemetry.logs import get_logger
from balancer.telemetry.recent_events import RECENT
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

_STORE_BYTES_PER_BLOCK = 40  # of the quota; tiny keys have about this ratio, and other data needs fewer memory blocks
SURVEY_EVERY = 5.0
"""Seconds between two surveys while nothing changes here. A link between two other members can break unnoticed."""


class MemberProgram:
    def __init__(self, orders: MemberStart, secret: bytes) -> None:
        self._stop = asyncio.Event()
        self._tasks = Background()
        self._survey: asyncio.Task[object] | None = None
        self._survey_due = 0.0
        self._surveyed: object = None  # what this member knew when the last survey began
        cluster = orders.cluster
        settings = MemberSettings(
            name=cluster.name,
            members=cluster.members,
            data_dir=cluster.data_dir,
            join=cluster.join,
            seeds=cluster.seeds,
            no_founding=founding_obstacle(cluster, orders.records),
            engine=cluster.engine,
            heartbeat=cluster.heartbeat,
            election=cluster.election,
            progress_interval=cluster.progress_interval,
            secret=secret,
            secret_file=cluster.peer_secret_file,
            tls=cluster.tls,
            has_token=cluster.token_file is not None,
            insecure=cluster.insecure,
            zookeeper=cluster.zookeeper,
            hosts=frozenset(orders.hosts),
        )
        zookeeper = _listening(orders.zookeeper) if orders.zookeeper >= 0 else None
        self._member = RunningMember(settings, _listening(orders.peer), _listening(orders.client), zookeeper)
        self._member.admin_token.admin_url = ""
        # Last, because a member that fails to start cannot handle a message.
        self._channel: Channel[MemberMessage] = Channel(
            socket.socket(fileno=orders.channel),
            MemberMessage,
            received=self._received,
            lost=lambda _: self._stop.set(),
        )

    async def run(self) -> int:
        """Run the member until it is asked to stop, or fails. Returns the exit code."""
        settle_memory()
        collect_in_short_steps()  # necessary because the store may have a million keys, even at the start
        cycles = CycleCollector(frozen_blocks=sys.getallocatedblocks())
        reporting = asyncio.ensure_future(self._report(cycles))
        try:
            return await self._member.run(self._stop, self._ready)
        finally:
            reporting.cancel()
            self._channel.close()

    def _received(self, received: Received[MemberMessage]) -> None:
        match received.message:
            case MemberConnection():
                connection = socket.socket(fileno=received.descriptors.pop())
                self._tasks.start(self._member.own.attach(connection))
            case MemberConfirm(addresses):
                self._tasks.start(self._confirm(addresses))
            case MemberPrefixes(prefixes):
                self._member.own.allow_reading(prefixes)
            case MemberKeys(keys, preferred):
                self._member.use_token(keys, preferred)
            case MemberAdmin(digest, url, others):
                self._member.admin_token.digest = digest
                self._member.admin_token.others = others
                self._member.admin_token.admin_url = url
            case MemberRevocations(revoked):
                self._member.revoked.report(revoked)
            case MemberStop(passes_vote):
                self._member.passes_vote = passes_vote
                self._stop.set()
            case MemberLogLevel(level):
                logs.set_level(level)
        received.close_descriptors()

    async def _confirm(self, addresses: tuple[str, ...]) -> None:
        self._send(MemberConfirmed(await self._member.confirm_moves(addresses)))

    def _ready(self) -> None:
        self._send(MemberReady())

    async def _report(self, cycles: CycleCollector) -> None:
        """Report to the supervisor regularly. The check of the memory shares this timer, to save a wakeup."""
        while True:
            await sleep_about(REPORT_EVERY)
            driver, service = self._member.driver, self._member.service
            if driver is None or service is None:
                self._report_wait()
                continue
            cycles.expect(service.machine.size // _STORE_BYTES_PER_BLOCK)
            if cycles.is_due():
                cycles.collect()
            status = driver.replica.node.status()
            self._survey_if_due(service, status)
            self._send(
                MemberReport(
                    leads=driver.replica.leads,
                    leader_known=bool(status.leader),
                    term=status.term,
                    commit=status.commit,
                    applied=status.applied,
                    proposals=service.proposals,
                    sync_p99=driver.sync_p99,
                    leader=status.leader,
                    members=tuple(sorted(member.name for member in service.members())),
                    unreached=_unreached(),
                    full=service.machine.full,
                    lost_lines=standard_streams.take_losses(),
                    disk_wait=driver.disk_wait,
                    sizes=(service.machine.size - service.machine.tree.size, service.machine.tree.size),
                    slow_sync=driver.slow_sync,
                    tolerance=service.tolerance,
                    addresses={member.name: member.address for member in service.members()},
                    restore=self._member.restore,
                    moved=self._member.moved,
                    foreign=() if self._member.autopilot is None else self._member.autopilot.foreign,
                    spares=tuple(service.spares().values()),
                )
            )

    def _report_wait(self) -> None:
        bootstrap = self._member.bootstrap
        if bootstrap is not None and bootstrap.waits_for:
            self._send(MemberWaits(bootstrap.waits_for, bootstrap.unreached))

    def _survey_if_due(self, service: MemberService, status: Status) -> None:
        """Keep `service.tolerance` current. Reports must not wait for silent members."""
        if self._survey is not None and not self._survey.done():
            return
        known = status.membership, status.leader, service.linked()
        if known != self._surveyed or monotonic() >= self._survey_due:
            self._surveyed = known
            self._survey_due = monotonic() + SURVEY_EVERY
            self._survey = asyncio.ensure_future(service.update_tolerance())

    def _send(self, message: MemberMessage) -> None:
        # If the supervisor has ended, the channel fails here, and `lost` stops the member.
        with contextlib.suppress(ChannelError):
            self._channel.send(message)


def _unreached() -> dict[str, str]:
    """Return the reason for each member whose last connection failed, by its name."""
    logged = RECENT.since(0.0, events.PEER_CONNECTED, events.PEER_LOST, events.PEER_REFUSED)
    last = {str(each.fields["peer"]): each for each in logged}
    return {name: str(each.fields["reason"]) for name, each in last.items() if each.event != events.PEER_CONNECTED}


def _listening(descriptor: int) -> socket.socket:
    sock = socket.socket(fileno=descriptor)
    sock.setblocking(False)
    return sock


def _secret_of(path: str | None) -> bytes:
    """Read the secret that the members share. Raises ValueError if it is too short."""
    return b"" if path is None else check_secret(Path(path).read_bytes())


async def _main(orders: MemberStart, secret: bytes) -> int:
    return await MemberProgram(orders, secret).run()


def main() -> None:
    ignore_signals()
    orders = msgspec.json.decode(sys.argv[1], type=MemberStart)
    logs.configure(orders.log.level, orders.log.format, sys.stderr, process="member")
    try:
        secret = _secret_of(orders.cluster.peer_secret_file)
    except (OSError, ValueError) as error:
        message = f"peer_secret_file: {error}; the user that the balancer runs as must be able to read it"
        log.error(events.MEMBER_FAILED, error=message)  # noqa: TRY400
        # The supervisor should try again: the data is fine, and an operator may correct the file.
        sys.exit(EXIT_TRANSIENT)
    try:
        check_founding(orders.cluster, orders.records)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            code = runner.run(_main(orders, secret))
    except StartRefusedError as error:
        log.error(events.MEMBER_FAILED, error=str(error))  # noqa: TRY400
        code = error.exit_code
    except OSError as error:
        log.error(events.MEMBER_FAILED, error=f"data_dir: {error}")  # noqa: TRY400
        code = EXIT_TRANSIENT
    except Exception:
        log.exception(events.MEMBER_FAILED, error="unexpected error")
        code = EXIT_TRANSIENT
    sys.exit(code)
