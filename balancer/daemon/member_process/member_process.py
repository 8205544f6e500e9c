"""Starts, watches, restarts and ends the member process. Traffic never waits for the member."""

import asyncio
import socket
import subprocess
from collections.abc import Callable
from functools import partial

import msgspec

from balancer.clock import monotonic
from balancer.cluster.api.admin_token import digest_of
from balancer.cluster.procedures import PASS_WITHIN
from balancer.cluster.storage.errors import EXIT_REMOVED, EXIT_SUSPECT
from balancer.config.model import EmbeddedCluster, Log
from balancer.config.schema.addresses import backend_address
from balancer.daemon.member_process.early_member import EarlyMember, listen, spawn
from balancer.daemon.member_process.move_confirmations import MoveConfirmations
from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.processes.worker_process import describe_end, until_ended
from balancer.fleet.member.connections import MemberConnections
from balancer.fleet.member.messages import (
    REPORT_EVERY,
    MemberAdmin,
    MemberConfirmed,
    MemberKeys,
    MemberLogLevel,
    MemberMessage,
    MemberReady,
    MemberReport,
    MemberRevocations,
    MemberStart,
    MemberStop,
    MemberWaits,
)
from balancer.fleet.token_watch import TokenWatch
from balancer.python_process import run_urgently
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger
from balancer.transport.ipc.message_channel import Channel, ChannelError, Received, pair
from balancer.transport.scheduling.containment import keep_running
from balancer.transport.scheduling.restart_backoff import RestartBackoff
from balancer.transport.scheduling.ticks import sleep_about
from balancer.transport.sockets.listening import BindError, bound, url

log = get_logger()

PROPOSAL_RESULTS = ("applied", "refused", "unknown")
_FAILURES = {EXIT_REMOVED: "the cluster has removed it", EXIT_SUSPECT: "it refuses its data directory"}
STOP_WITHIN = 5.0
"""A stopping member gets this many seconds to transfer its leadership, finish requests and close the log.

If the member needs longer, it is killed. No data is lost in this case.
"""


SILENCE_MAX = 30
"""If this many reports in a row are missing, the member is killed and started again.

A working member sends a report every `REPORT_EVERY` seconds. Missing reports count only after the first report has
arrived. The limit is this high because the longest steps of a member take a second or two, and a little more on a busy
machine.
"""

BIND_AGAIN = 1.0
"""Seconds between two attempts to bind an address that is in use."""


class MemberProcess:
    """The member process. If it ends unexpectedly, it is started again. Raises BindError if an address cannot be bound.

    - `may_wait`: it is no error if an address cannot be bound yet. `run` tries again, and traffic does not wait.
    - `bind=False`: the addresses are bound only by `run`, because the member of another daemon uses them until then.
    - `hosts`: names that clients may use in the Host header, in addition to the member's address in `members`.
    - `early`: a member that was started early, with the same orders, and still runs.
    - `records`: the paths of the files that show that this balancer had a member before (founding_guard.py).
    """

    def __init__(
        self,
        cluster: EmbeddedCluster,
        log_settings: Log,
        counted: Aggregate,
        *,
        hosts: tuple[str, ...] = (),
        may_wait: bool = False,
        bind: bool = True,
        early: EarlyMember | None = None,
        records: tuple[str, ...] = (),
        token: TokenWatch | None = None,
        served: Callable[[], None] = lambda: None,
    ) -> None:
        self._cluster = cluster
        self._log = log_settings
        self._hosts = (*hosts, backend_address(cluster.members[cluster.name])[0].removesuffix("."))
        self._counted = counted
        self._records = records
        self._addresses = cluster.addresses
        if early is not None and not early.fits(self.orders):
            early.close()
            early = None
        self._early = early
        self._sockets: dict[str, socket.socket] = (
            {} if early is None else early.sockets
        )  # the sockets that are bound; the keys are those of `_addresses`
        self.serves = False
        self.failure = ""  # why the member was last down
        self.connections = MemberConnections()
        self.confirmations = MoveConfirmations(self._send)
        try:
            if bind:
                self._bind()
        except BindError as error:
            if not may_wait:
                self._unbind()
                raise
            self._report_unbound(error)
        self._served = served  # called whenever the member begins to serve
        self._restarts = RestartBackoff()
        self._process: subprocess.Popen[bytes] | None = None
        self._channel: Channel[MemberMessage] | None = None
        self._proposals = (0, 0, 0)
        self._reports = 0  # the number of reports that the present process has sent
        self._admin: MemberAdmin | None = None
        self._keys: MemberKeys | None = None
        self._revocations: MemberRevocations | None = None
        self._stopping = False
        client = self._sockets.get("client")
        address = cluster.client if client is None else bound(cluster.client, client)
        self.url = url(address, tls=cluster.tls is not None and cluster.tls.required)
        if token is not None:
            token.listeners.append(partial(self._send_keys, token))
            self._send_keys(token)

    @property
    def pid(self) -> int | None:
        return None if self._process is None else self._process.pid

    @property
    def client_address(self) -> tuple[str, int]:
        """The address that this daemon holds for the member's clients, or ("", 0)."""
        sock = self._sockets.get("client")
        if sock is None or sock.fileno() < 0:
            return "", 0
        host, port, *_ = sock.getsockname()
        return host, port

    async def run(self) -> None:
        """Keep a member running, until `stop` is called, the member is removed from the cluster, or its data is
        suspect.
        """
        while not self._stopping:
            try:
                self._bind()
            except BindError as error:
                self._report_unbound(error)
                await asyncio.sleep(BIND_AGAIN)
                continue
            try:
                code = await self._life()
            except OSError as error:  # the system cannot start another process
                log.error(events.MEMBER_FAILED, error=str(error))  # noqa: TRY400
                code = 1
            if self._stopping:
                return
            self.failure = _FAILURES.get(code) or f"it ended with {describe_end(code)}"
            if code in (EXIT_REMOVED, EXIT_SUSPECT):
                # The member will not be started again. Close its sockets. Otherwise, clients could still connect, but
                # would get no answer.
                self._unbind()
                self.connections.ended()
            if code == EXIT_REMOVED:
                self._counted.set(metrics.CLUSTER_REMOVED, (), 1.0)
                return
            if code == EXIT_SUSPECT:
                self._counted.set(metrics.CLUSTER_SUSPECT, (), 1.0)
                log.error(events.MEMBER_SUSPECT, data_dir=self._cluster.data_dir)
                return
            delay = self._restarts.died(monotonic())
            log.warning(events.MEMBER_ENDED, ends=describe_end(code), delay_ms=round(delay * 1000))
            await asyncio.sleep(max(delay, 0.1))

    def _bind(self) -> None:
        for what in self._addresses:
            if what not in self._sockets:
                self._sockets[what] = listen(self._cluster, what)
        self.connections.bind_problem = ""

    def _report_unbound(self, error: BindError) -> None:
        if str(error) != self.connections.bind_problem:
            self.connections.bind_problem = self.failure = str(error)
            log.error(events.MEMBER_FAILED, error=f"{error}; the daemon tries again, and serves traffic meanwhile")

    def _unbind(self) -> None:
        for sock in self._sockets.values():
            sock.close()

    async def _life(self) -> int:
        early, self._early = self._early, None
        if early is not None:
            ours, process = early.channel, early.process
        else:
            ours, theirs = pair()
            try:
                process = self._spawn(theirs)
            except OSError:
                ours.close()
                raise
            finally:
                theirs.close()
            with as_starter():
                run_urgently(process.pid)
        self._process = process
        self._channel = Channel(ours, MemberMessage, received=self._received, lost=lambda _: None)
        self._proposals, self._reports = (0, 0, 0), 0
        for message in (self._revocations, self._admin, self._keys):
            if message is not None:
                self._send(message)
        if self._stopping:
            self._send(MemberStop())
        watching = asyncio.ensure_future(keep_running("member", self._watch, process))
        try:
            return await keep_running("member", until_ended, process)
        finally:
            watching.cancel()
            self.serves = False
            self.connections.interrupted()
            self._channel.close()
            self._process = None
            self._counted.set(metrics.CLUSTER_IS_LEADER, (), 0.0)
            self._counted.set(metrics.CLUSTER_DISK_WAIT, (), 0.0)
            self._counted.remove(metrics.CLUSTER_TOLERANCE, ())

    async def _watch(self, process: subprocess.Popen[bytes]) -> None:
        """Kill the process if its reports stop.

        This method counts the checks that find no new report, and does not measure time. So the member is not killed
        after a pause of the whole machine.
        """
        last_reports = looks = 0
        while looks < SILENCE_MAX:
            await sleep_about(REPORT_EVERY)
            looks = looks + 1 if last_reports == self._reports != 0 else 0
            last_reports = self._reports
        log.error(events.MEMBER_KILLED, pid=process.pid, silence_ms=round(looks * REPORT_EVERY * 1000))
        process.kill()

    def _spawn(self, channel: socket.socket) -> subprocess.Popen[bytes]:
        descriptors = {what: sock.fileno() for what, sock in self._sockets.items()}
        return spawn(
            msgspec.structs.replace(self.orders, channel=channel.fileno(), records=self._records, **descriptors)
        )

    @property
    def orders(self) -> MemberStart:
        """The start parameters of the member, without file descriptors."""
        return MemberStart(self._cluster, -1, -1, -1, self._log, self._hosts)

    async def stop(self, *, passes_vote: bool = False) -> None:
        """Stop the member in an orderly way, and kill it if this takes too long. An upgrade passes no vote on."""
        self._stopping = True
        self._unbind()  # otherwise the kernel would accept clients that the member no longer serves
        process = self._process
        if process is not None:
            self._send(MemberStop(passes_vote))
            try:
                async with asyncio.timeout(STOP_WITHIN + (PASS_WITHIN if passes_vote else 0.0)):
                    await until_ended(process)
            except TimeoutError:
                process.kill()
                await until_ended(process)

    def close(self) -> None:
        """Kill the member if it is still running, and close its addresses."""
        self._stopping = True
        if self._early is not None:  # `run` was never called, so it did not take over the early member
            self._early.close()
        if self._process is not None:
            self._process.kill()
        self._unbind()

    def set_admin(self, token: str, url: str, others: tuple[str, ...] = ()) -> None:
        admin = MemberAdmin(digest_of(token), url, tuple(map(digest_of, others)))
        if admin != self._admin:
            self._admin = admin
            self._send(admin)

    def set_revocations(self, revoked: dict[str, frozenset[str]]) -> None:
        self._revocations = MemberRevocations(revoked)
        self._send(self._revocations)

    def _send_keys(self, token: TokenWatch) -> None:
        if token.in_file is not None and token.current is not None:
            self._keys = MemberKeys(token.in_file.ca_keys, preferred=token.current.fingerprints[0])
            self._send(self._keys)

    def set_level(self, level: str) -> None:
        self._log = msgspec.structs.replace(self._log, level=level)
        self._send(MemberLogLevel(level))

    def _send(self, message: MemberMessage) -> None:
        if self._channel is not None and not self._channel.closed:
            try:
                self._channel.send(message)
            except ChannelError as error:
                log.warning(events.MEMBER_FAILED, error=str(error))

    def _received(self, received: Received[MemberMessage]) -> None:
        received.close_descriptors()
        match received.message:
            case MemberReady():
                self._restarts.ready(monotonic())
                if self._channel is not None:
                    self.connections.began(self._channel)
                log.info(events.MEMBER_READY, name=self._cluster.name, address=self.url, engine=self._cluster.engine)
                self.serves = True
                self._served()
            case MemberConfirmed(problem):
                self.confirmations.answered(problem)
            case MemberWaits() as waits:
                self.connections.waits = waits
            case MemberReport() as report:
                self._reports += 1
                self.connections.reported(report)
                self._count(report)

    def _count(self, report: MemberReport) -> None:
        counted = self._counted
        counted.set(metrics.CLUSTER_IS_LEADER, (), float(report.leads))
        counted.set(metrics.CLUSTER_TERM, (), float(report.term))
        counted.set(metrics.CLUSTER_COMMIT_INDEX, (), float(report.commit))
        counted.set(metrics.CLUSTER_APPLIED_INDEX, (), float(report.applied))
        counted.set(metrics.CLUSTER_FSYNC, (), report.sync_p99)
        counted.set(metrics.CLUSTER_DISK_WAIT, (), report.disk_wait)
        if report.tolerance is None or not report.tolerance.is_known:
            counted.remove(metrics.CLUSTER_TOLERANCE, ())
        else:
            counted.set(metrics.CLUSTER_TOLERANCE, (), float(report.tolerance.failures))
        for result, now, before in zip(PROPOSAL_RESULTS, report.proposals, self._proposals, strict=True):
            total = counted.values(metrics.CLUSTER_PROPOSALS, (result,))[0]
            counted.set(metrics.CLUSTER_PROPOSALS, (result,), total + now - before)
        self._proposals = report.proposals
        for reason, lost in report.lost_lines.items():
            total = counted.values(metrics.EVENT_LOG_LOST, (reason,))[0]
            counted.set(metrics.EVENT_LOG_LOST, (reason,), total + lost)
