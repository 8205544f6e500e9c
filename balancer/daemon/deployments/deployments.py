"""Carries out the orders of `balancer deploy`. The command drives and judges; the daemon never moves on by itself.

Invariant: an order makes at most one edit of the live changes, which checks the owner and is saved as a whole.
"""

import asyncio
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING
from urllib.parse import parse_qs

import msgspec
from msgspec.structs import replace

from balancer.admin.api import Paths, json_response
from balancer.admin.authors import Author
from balancer.admin.change_requests import BadRequestError, author_of, decoded_body
from balancer.admin.changes import NewBackend, OutOfReachError, RefusedChangeError, UnknownBackendError
from balancer.admin.deployments import IN_CLUSTER, PATH, RUNNING, SCOPE, Order, Progress, Relayed, Scope
from balancer.admin.overrides import command
from balancer.admin.problems.kinds import DEPLOYMENT_ABANDONED, DEPLOYMENT_KEPT, NOT_SAVED, Problem
from balancer.admin.status import BackendStatus, address_text
from balancer.clock import monotonic
from balancer.config.checks.role_advice import pools_of_tcp
from balancer.config.model import Backend, Config, HealthCheck, Pool, ResolvedBackend
from balancer.config.renames import address_of
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.admin.operator import ON_ITS_OWN, Operator
from balancer.daemon.deployments.cluster_deployments import ClusterDeployments
from balancer.daemon.deployments.page_checks import page_check
from balancer.daemon.handover.orphan_work import orphan_notes
from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.health.health_checks import HealthChecks
from balancer.daemon.health.standings import Standings
from balancer.daemon.reloading.deployed_pools import DeployedPools
from balancer.daemon.reloading.lost_sessions import share_sessions
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.workers.backend_slots import is_name
from balancer.fleet.decisions import descriptions
from balancer.fleet.decisions.carrying import carried_to
from balancer.fleet.decisions.decision import deployment_of
from balancer.fleet.decisions.deployed import Deployed, addresses_of
from balancer.fleet.decisions.deployment import Deployment, names_of
from balancer.fleet.decisions.deployment_plan import former_backends, planned, with_former_changes, without_drained
from balancer.fleet.decisions.record import DecisionRecord
from balancer.health.checks import Health
from balancer.health.known_backend import State
from balancer.telemetry import events, metrics
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.ticks import sleep_about

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.order_relay import OrderRelay

log = get_logger()

ABANDONED_AFTER = 15.0  # seconds without an order; a running command pauses for one probe at most
_PROBE_TIMEOUT = 5.0
_ASK_AGAIN_AFTER = 2.0  # seconds between the probes of a pool whose deployment holds back the file
_CONNECTS = HealthCheck(type="tcp", timeout=_PROBE_TIMEOUT)
_FAILED = (State.UNHEALTHY, State.EJECTED, State.HALF_OPEN)
_ORDER_LIKE = '{"action": "begin", "owner": "job-17", "addresses": ["10.0.0.7:80"]}'


class Deployments:
    def __init__(
        self,
        live: AppliedDecisions,
        operator: Operator,
        view: AdminView,
        *,
        standings: Standings,
        health: HealthChecks,
        reloader: Reloader,
        state: StateFolder,
        relay: OrderRelay | None,
        stored: ClusterDeployments | None,
    ) -> None:
        self._live = live
        self._operator = operator
        self._view = view
        self._standings = standings
        self._health = health
        self._reloader = reloader
        self._state = state
        self._relay = relay
        self._stored = stored
        self._driven: dict[str, Deployment] = {}  # as the last order has left it, by pool
        self._started = monotonic()
        self._had_secret = state.session_secret.content is not None
        self._ordered_at = dict.fromkeys(live.changes.deployments, monotonic())  # by pool
        self._finished: dict[str, tuple[Order, Progress]] = {}  # the last one, whose answer may have come too late
        self.paths: Paths = {PATH: {"GET": self._other_balancers, "POST": self._answer}}

    async def watch_guards(self, names: BackendNames) -> None:
        """Let the file take over as soon as a deployment has no reason to hold it back."""
        while True:
            await sleep_about(_ASK_AGAIN_AFTER)
            live = self._live.changes
            held = list(self._guards())
            if not held:
                continue
            part = replace(self._view.config, pools=tuple(map(self._live.written, held)))
            pools = DeployedPools(names, self._health, self._reloader.generation.files)
            if review := await pools.end_of_guards(live, part):
                with suppress(RefusedChangeError):  # by an upgrade or a worker; the next round tries again
                    await self._operator.edit(held[0], review)

    def is_driven(self, pool: str, version: str) -> bool:
        """Whether a command may still finish the pool's deployment. After a restart, only the one of `version` may."""
        deployment = self._live.changes.deployments.get(pool)
        if deployment is None or monotonic() > self._ordered_at.get(pool, 0.0) + ABANDONED_AFTER:
            return False
        return pool in self._driven or (deployment.is_final and deployment.version == version)

    def save_for_successor(self) -> None:
        """Raises UpgradeFailedError if a successor would read older changes, and so return to stopped servers."""
        self._state.save_for_successor()
        saved = self._state.decisions
        if not saved.survives_restart:
            raise UpgradeFailedError(
                f"it would lose deployments, drains or weights that cannot be saved: {saved.problem}; "
                "make this folder writable, or make room on its disk, and upgrade again"
            )

    def problems(self) -> list[Problem]:
        now = monotonic()
        deployments = self._live.changes.deployments
        self._ordered_at = {pool: self._ordered_at.get(pool, now) for pool in deployments}
        kept = [DEPLOYMENT_KEPT.problem(each.warning(pool), pool=pool) for pool, each in self._guards().items()]
        abandoned = [
            DEPLOYMENT_ABANDONED.problem(f"{each}, and no command drives it", pool=pool, remedy=each.ways_to_end())
            for pool, each in deployments.items()
            if now > self._ordered_at[pool] + ABANDONED_AFTER
        ]
        stored = [] if self._stored is None else self._stored.problems()
        return kept + abandoned + stored + self._unsaved() + self._lost()

    def _guards(self) -> dict[str, Deployed]:
        deployed = self._live.changes.deployed
        return {pool: each for pool, each in deployed.items() if each.holds_back_file and self._reloader.pool(pool)}

    def _lost(self) -> list[Problem]:
        damaged = self._state.decisions.damaged_copy()
        if damaged is None:
            return []
        text = "the saved deployments, drains and weights could not be read, so the daemon has started without them"
        return [NOT_SAVED.problem(text, remedy=f"Repeat those that you need. Then delete {damaged}.")]

    def _unsaved(self) -> list[Problem]:
        found = []
        if self._state.unread:
            found.append(NOT_SAVED.problem(f"the daemon has started without the saved state in {self._state.unread}"))
        unsaved = self._state.unsaved()
        reason = self._state.decisions.problem
        if reason and any(each.in_use for each in self._live.changes.deployed.values()):
            unsaved.insert(0, f"deployments are not saved, so earlier backends may come back: {reason}")
        if unsaved:  # the files share their folder, and so their cause
            found.append(NOT_SAVED.problem(unsaved[0], details=tuple(unsaved[1:])))
        return found

    async def _other_balancers(self, request: Request, pool: str) -> Response:
        """Without the cluster, nobody knows which members are down. So then all count as running."""
        written = self._live.written(pool)
        if request.query.startswith(SCOPE):
            return json_response(await self._scope(written, parse_qs(request.query)))
        if self._relay is not None and request.query == RUNNING:
            await self._relay.nodes.wait_for_stalled()
        status = await self._view.coordination()
        if status is None or self._relay is None:
            return json_response([])
        only_running = request.query == RUNNING and status.reached and status.name in status.balancers
        if only_running and (outside := await self._view.running_outside_cluster()):
            raise OutOfReachError(
                f"running, but not reached through the cluster: {', '.join(outside)}. Clients there would stay at the "
                "old servers. `balancer status` at that machine shows the cause; or stop its balancer"
            )
        members = [member.name for member in status.members if status.embedded and not only_running]
        others = sorted({*self._relay.nodes.running, *members} - {status.name})
        return json_response(others if others or status.reached else ["(unknown: the cluster does not answer)"])

    async def _scope(self, pool: Pool, query: dict[str, list[str]]) -> Scope:
        """A deployment under way ends where it began. Raises OutOfReachError for a cluster without a majority."""
        if self._stored is None:
            return Scope()
        under_way = self._live.changes.deployments.get(pool.name)
        former = self._live.changes.former_in_cluster(pool)
        wanted = list(former) if "back" in query else _entries(query.get("address", ()))
        if "cluster" in query:
            everywhere = True
        elif under_way is not None:
            everywhere = bool(under_way.everywhere)
        else:
            everywhere = self._operator.is_cluster_wide(pool.name, wanted or self._live.backends()[pool.name].values())
        if everywhere:
            await self._stored.require_majority()
        return Scope(everywhere, tuple(address_text(*address) for address in addresses_of(wanted) if "back" in query))

    async def _answer(self, request: Request, pool: str) -> Response:
        order = decoded_body(request, Order, _ORDER_LIKE)
        if not order.balancer:
            in_cluster = request.query == IN_CLUSTER
            return json_response(await self._carry_out(order, pool, author_of(request), in_cluster=in_cluster))
        if self._relay is None:
            raise RefusedChangeError(ON_ITS_OWN)
        text = msgspec.json.encode(order).decode()
        is_patient = request.query != RUNNING
        answer = await self._relay.send(order.balancer, pool, text, is_patient=is_patient, author=author_of(request))
        if answer.code:
            raise BadRequestError(answer.status, answer.code, f"balancer {order.balancer}: {answer.body}")
        return json_response(msgspec.Raw(answer.body))

    async def obey(self, pool: str, order: str, author: Author) -> Relayed:
        """Carry out an order that another balancer has passed on."""
        try:
            progress = await self._carry_out(msgspec.json.decode(order, type=Order), pool, author, in_cluster=True)
        except (BadRequestError, UnknownBackendError) as error:
            return Relayed(409, str(error), error.code)
        except (RefusedChangeError, msgspec.DecodeError) as error:
            return Relayed(409, str(error), "refused")
        return Relayed(200, msgspec.json.encode(progress).decode())

    async def _carry_out(self, order: Order, pool: str, author: Author, *, in_cluster: bool) -> Progress | list[str]:
        if order.action == "find_users":
            return self._pools_using(order.addresses)
        everywhere = None if self._stored is None else in_cluster
        finished = self._finished.get(pool)
        if finished is not None and finished[0] == order and pool not in self._live.changes.deployments:
            return finished[1]
        on_disk = await self._reloader.file_on_disk() if order.action == "finish" else None
        if order.action == "finish" and (taken := self._taken_meanwhile(pool, order.owner)):
            return replace(await self._progress(order, taken, self._other_pools(taken), on_disk), is_stored=True)
        deployment = self._after(order, everywhere, self._live.changes, self._live.written(pool))
        if order.action != "plan":
            self._ordered_at[pool] = monotonic()
            self._driven[pool] = deployment
        if order.action == "shift" and not order.percent and self._live.changes.deployments[pool].percent:
            await self._refuse_outage(deployment)
        other_pools = self._other_pools(deployment) if order.action in ("plan", "check", "finish") else []
        consequences = self._live.changes.consequences_of(deployment) if order.action == "finish" else []
        if order.action == "end_tunnels":
            leaving = deployment.old if deployment.percent else deployment.new
            for entry in leaving:
                await self._operator.end_tunnels(pool, entry.name)
        elif order.action not in ("plan", "look", "check"):
            await self._operator.edit(pool, partial(self._edited, order, everywhere, pool, on_disk))
            backends = names_of(deployment.new + deployment.kept)
            log.info(events.DEPLOYMENT, pool=pool, action=order.action, percent=deployment.percent, backends=backends)
        if order.action == "undo":
            self._record_rollback(deployment, author)
        if order.action != "finish":
            return await self._progress(order, deployment, other_pools, on_disk)
        is_stored, notes = await self._share(deployment, author)
        if is_stored:
            notes += await self._operator.share(consequences, author)
        progress = await self._progress(order, deployment, other_pools, on_disk)
        progress = replace(progress, is_stored=is_stored, notes=progress.notes + notes)
        self._finished = {pool: (order, progress)}
        return progress

    def _taken_meanwhile(self, pool: str, owner: str) -> Deployment | None:
        """A slow command has finished at another balancer, and this one has already taken the stored result."""
        last = self._driven.get(pool)
        shared = self._live.changes.of_cluster.get(deployment_of(pool))
        if last is None or last.owner != owner or shared is None or pool in self._live.changes.deployments:
            return None
        return last if shared.id == _id_of(last) else None

    async def _share(self, deployment: Deployment, author: Author) -> tuple[bool, list[str]]:
        """Return whether the cluster has the finished deployment, and notes for the operator."""
        pool = deployment.pool
        is_stored, notes = False, []
        what = self._live.changes.deployed[pool].in_words(pool)
        if self._stored is not None and deployment.everywhere:
            if self._stored.leave_to_outdated(pool):
                return False, []
            failure = await self._stored.store(pool, _id_of(deployment), author, what)
            is_stored = not failure
            notes = [f"the deployment could not be stored in the cluster: {failure}"] if failure else []
        elif shared := self._live.changes.of_cluster.get(deployment_of(pool)):
            notes = [f"the cluster's deployment of pool {pool} is still {str(shared).removeprefix('deployed to ')}"]
        if not is_stored:
            self._operator.history.record(author, what)
        return is_stored, notes

    def _record_rollback(self, deployment: Deployment, author: Author) -> None:
        pool, history = deployment.pool, self._operator.history
        what = f"deploy {pool} {' '.join(names_of(deployment.new + deployment.kept))}: rolled back"
        if deployment.everywhere:
            history.share(f"{_id_of(deployment)}-{pool}", author, what)
        else:
            history.record(author, what)

    def _edited(
        self, order: Order, everywhere: bool | None, pool: str, on_disk: Config | None, live: DecisionRecord, _: Config
    ) -> DecisionRecord:
        deployment = self._after(order, everywhere, live, self._live.written(pool))  # again, after a wait for a lock
        if on_disk is not None:
            return live.with_result_of(deployment, on_disk.pools, awaits=_id_of(deployment) if everywhere else None)
        return live.with_deployment(pool, None if order.action == "undo" else deployment)

    def _after(self, order: Order, everywhere: bool | None, live: DecisionRecord, pool: Pool) -> Deployment:
        """Return the deployment as `order` leaves it, or raise the reason against the order."""
        if order.action in ("plan", "begin"):
            return replace(self._planned(order, everywhere, live, pool), everywhere=everywhere)
        deployment = live.deployments.get(pool.name)
        if deployment is None:
            raise BadRequestError(409, "not_owner", f"pool {pool.name} has no deployment under way")
        deployment = replace(deployment, everywhere=everywhere)
        if order.action == "adopt":
            return replace(deployment, owner=order.owner)
        if order.owner != deployment.owner:
            raise BadRequestError(409, "not_owner", f"another command drives the deployment of pool {pool.name}")
        if order.action == "finish" and deployment.percent < 100:
            raise RefusedChangeError(f"{deployment}; shift it to 100 % first")
        if order.action == "stop_lending":
            return replace(deployment, lends=False)
        if order.action not in ("shift", "commit"):
            return deployment
        is_final = order.action == "commit"
        percent = 100 if is_final else order.percent
        if percent:
            self._refuse_overruled(deployment)
        # The last wait keeps its decision, because a restarted daemon has seen no sessions yet.
        moves = deployment.move_sessions if deployment.is_final else not self._has_sessions(pool, deployment)
        moves = moves or order.move_sessions
        return replace(deployment, percent=percent, is_final=is_final, move_sessions=moves)

    def _has_sessions(self, pool: Pool, deployment: Deployment) -> bool:
        """Whether a client has come back to an old backend with its code, or may just have got one."""
        if pool.sticky is None or not pool.sticky.has_codes:
            return False
        accepts_earlier_codes = self._had_secret or pool.sticky.secret_file is not None
        if accepts_earlier_codes and monotonic() - self._started < pool.sticky.ends_after:
            return True  # the counters know nothing of the sessions from before a restart
        old = names_of(deployment.old)
        if any(self._view.counted.values(metrics.SESSION_REQUESTS, (pool.name, name, "kept"))[0] for name in old):
            return True
        slots = [one.slot for one in self._reloader.in_use.part([pool.name]).backends if one.name in old]
        was_used = any(self._view.traffic.attempts.of(pool.name, name) for name in old)
        return was_used or any(map(self._standings.has_work, slots))

    def _planned(self, order: Order, everywhere: bool | None, live: DecisionRecord, pool: Pool) -> Deployment:
        wanted = _entries(order.addresses)
        is_back = order.back or addresses_of(wanted) == addresses_of(live.former_in_cluster(pool))
        if everywhere and self._stored is not None and not is_back:
            self._stored.refuse_absent_outdated()
        if order.back:
            live.refuse_during_deployment(pool.name)  # with two versions, the former backends are its new ones
            wanted = wanted or list(live.former_in_cluster(pool) if everywhere else ())
            wanted = without_drained(wanted, live, pool) or list(former_backends(live, pool))
        if not wanted:
            raise BadRequestError(400, "bad_body", f"addresses are missing; a body looks like {_ORDER_LIKE}")
        if pool.health_check is None and self._is_udp(pool):
            raise RefusedChangeError("only a `health_check` shows whether a UDP server has started; give the pool one")
        deployment = planned(live, pool, wanted, order.owner)
        if order.back:
            deployment = with_former_changes(deployment, live, pool)
        self._refuse_overruled(deployment)
        return deployment

    def _refuse_overruled(self, deployment: Deployment) -> None:
        if not deployment.new and not deployment.old:  # it moves no traffic, and only stores the result again
            return
        pool = deployment.pool
        for entry, _, _ in deployment.settings():
            if entry not in deployment.old and ("drain", pool, entry.name, None) in self._live.changes.of_cluster:
                undrain = command("undrain", pool, entry.name, "--cluster")
                raise RefusedChangeError(f"{entry.name} is drained in the whole cluster; first run {undrain}")

    async def _refuse_outage(self, deployment: Deployment) -> None:
        """Refuse to go back from running servers to stopped ones. Health checks would notice a stop too late."""
        pool = self._live.written(deployment.pool)
        former = [name for name in names_of(deployment.old + deployment.kept) if deployment.weights[name]]
        if former and not await self._any_runs(pool, former) and await self._any_runs(pool, names_of(deployment.new)):
            raise RefusedChangeError(f"cannot go back, because no old server answers: {', '.join(former)}")

    async def _any_runs(self, pool: Pool, names: list[str]) -> bool:
        """A server that fails its checks may still accept connections, as Docker's proxy does."""
        targets = [one for one in self._reloader.in_use.part([pool.name]).backends if one.name in names]
        trackers = [self._standings.checks().get(one.slot) for one in targets]
        needs_check = self._is_udp(pool) or all(each and each.state is Health.UNHEALTHY for each in trackers)
        checked = pool if needs_check and pool.health_check else replace(pool, health_check=_CONNECTS)
        files = self._reloader.generation.files
        results = await asyncio.gather(*(self._health.probe_once(checked, one, files) for one in targets))
        return any(each.passed for each in results)

    # ---- what the command sees

    async def _progress(
        self, order: Order, deployment: Deployment, other_pools: list[str], on_disk: Config | None
    ) -> Progress:
        pool = self._live.written(deployment.pool)
        old, new = names_of(deployment.old), names_of(deployment.new)
        pages = {url: page_check(url, pool, is_http=self._is_http(pool)) for url in order.checks}
        unready = await self._unready(pool, deployment, pages) if order.action == "check" else {}
        backends = {each.name: each for each in await self._view.backends_of(pool.name)}
        at_former_addresses = self._operator.removed.work()
        in_flight = sum(
            backends[name].in_flight + at_former_addresses[pool.name, name] for name in backends.keys() & old
        )
        failed = {
            name: f"{facts.state}: {facts.evidence}"
            for name in new
            if self._standings.has(pool.name, name)
            for facts in self._standings.facts(pool.name, name)
            if facts.state in _FAILED
        }
        return Progress(
            old=old,
            new=new,
            kept=names_of(deployment.kept),
            percent=deployment.percent,
            is_final=deployment.is_final,
            lends=deployment.lends,
            is_http=self._is_http(pool),
            session_wait=0.0 if pool.sticky is None or deployment.move_sessions else pool.sticky.ends_after,
            results=self._results(pool),
            backends=backends,
            first_attempts={name: self._first_attempts(pool, each) for name, each in backends.items()},
            in_flight=in_flight,
            failed=failed,
            unready=unready,
            other_pools=other_pools,
            sharing_pools=[name for name in other_pools if share_sessions(pool, self._reloader.pool(name))],
            differs=[] if on_disk is None else self._differences(pool, on_disk),
            notes=self._notes(pool, is_finished=order.action == "finish"),
            goes_back_to_addresses=True,
        )

    def _differences(self, pool: Pool, on_disk: Config) -> list[str]:
        pools = {each.name: each for each in on_disk.pools}
        live, _ = carried_to(self._live.changes, pools)
        prefixes = tuple(f"pool {each.name}: " for each in on_disk.pools if pool.name in (each.name, each.was))
        return [line for line in descriptions.words(live, pools) if line.startswith(prefixes)]

    def _results(self, pool: Pool) -> list[tuple[str, str, str, int]]:
        every = [one for part in self._view.counted.series(metrics.DEPLOYMENT_REQUESTS, pool.name) for one in part]
        return [(one.labels[1], one.labels[2], one.labels[3], round(one.values[0])) for one in every]

    def _first_attempts(self, pool: Pool, backend: BackendStatus) -> tuple[int, int]:
        """Retries and hedges ignore the shares: they would heap a page that fails everywhere on the smaller side."""
        counts = self._view.counted.values(metrics.BACKEND_RETRIES, (pool.name, backend.name))
        retries = dict(zip(metrics.CODES, map(round, counts), strict=True))
        # An attempt whose client gave up counts too. Otherwise a version that hangs would never fail.
        unanswered = backend.requests["none"] if self._is_http(pool) else 0
        failed = max(backend.failed_attempts or 0, backend.requests["5xx"] + unanswered)
        rejected = backend.requests["4xx"] - retries["4xx"]  # those of a scanner would dilute the failures
        return sum(backend.requests.values()) - sum(retries.values()) - rejected, failed - retries["5xx"] - retries[
            "none"
        ]

    def _notes(self, pool: Pool, *, is_finished: bool) -> list[str]:
        notes = orphan_notes() if is_finished else []
        problem = self._state.decisions.problem
        if (self._view.config.runtime_dir or "").startswith(("/run/", "/var/run/", "/dev/shm/")):
            problem = "`runtime_dir` is in memory; remove this key or name a disk, and run `balancer upgrade`"
        if problem:
            event = "a reboot" if self._state.decisions.survives_restart else "a restart"
            notes.append(f"after {event}, earlier backends apply again, even if they are stopped: {problem}")
        if pool.health_check is None and not is_finished:
            notes.append("the pool has no `health_check`, so a backend counts as ready as soon as it answers")
        return notes

    def _other_pools(self, deployment: Deployment) -> list[str]:
        """For a second run, the old servers are those that the first run has replaced."""
        pool = deployment.pool
        former = deployment.result(self._live.changes.deployed.get(pool)).former
        addresses = set(addresses_of(deployment.old + former)) - set(addresses_of(deployment.new + deployment.kept))
        old = names_of(deployment.old)
        addresses |= {one.address for one in self._reloader.in_use.part([pool]).backends if one.name in old}
        return [name for name in self._pools_using({address_text(*each) for each in addresses}) if name != pool]

    def _pools_using(self, addresses: Collection[str]) -> list[str]:
        standings = self._standings
        sought = set(addresses)
        sharing = (
            one
            for one in self._view.backends()
            if address_text(*one.address) in sought or address_text(one.host, *one.address[1:]) in sought
        )
        return sorted({one.pool for one in sharing if standings.serves(one.slot) or standings.has_work(one.slot)})

    async def _unready(self, pool: Pool, deployment: Deployment, pages: dict[str, HealthCheck]) -> dict[str, str]:
        resolved = self._reloader.in_use.part([pool.name]).backends
        # A server that the cluster drains gets no traffic, and may be off for maintenance.
        drained_by = self._live.values.drained_by
        kept = (name for name in names_of(deployment.kept) if "cluster" not in drained_by(pool.name, name))
        names = [*names_of(deployment.new), *kept]
        targets = [one for one in resolved if one.name in names]
        misspelled = _misspelled(deployment, targets, resolved)
        reasons = await asyncio.gather(*(self._why_unfit(pool, one, pages) for one in targets))
        unready = dict.fromkeys(set(names) - {one.name for one in targets}, "its host name has no address")
        unready |= {one.name: reason for one, reason in zip(targets, reasons, strict=True) if reason}
        return unready | misspelled

    async def _why_unfit(self, pool: Pool, backend: ResolvedBackend, pages: dict[str, HealthCheck]) -> str:
        if reason := await self._why_unready(pool, backend):
            return reason
        files = self._reloader.generation.files
        for url, check in pages.items():
            result = await self._health.probe_once(replace(pool, health_check=check), backend, files)
            if not result.passed:
                return f"{result.evidence} for {url}"
        return ""

    async def _why_unready(self, pool: Pool, backend: ResolvedBackend) -> str:
        tracker = self._standings.checks().get(backend.slot)
        if tracker is not None and not (tracker.state is Health.HEALTHY and tracker.last_passed):
            last = self._standings.last_check(backend.slot)
            return "its health checks have not passed yet" if last is None or last.ok else last.result
        check = self._start_check(pool)
        if check is None:
            return ""
        files = self._reloader.generation.files
        result = await self._health.probe_once(replace(pool, health_check=check), backend, files)
        remedy = "" if check is _CONNECTS else " (for `GET /`; a `health_check` can name another `path` or `host`)"
        return "" if result.passed else result.evidence + remedy

    def _start_check(self, pool: Pool) -> HealthCheck | None:
        """Ask for a page, unless the pool's own checks show that the application has loaded. A connection does not:
        gunicorn and Docker accept it earlier. And a check at a fixed port may reach the old version.
        """
        own = pool.health_check
        if self._is_udp(pool):
            return None
        if own is not None and (own.type != "tcp" or own.asks_over_tcp) and own.port is None:
            return _CONNECTS  # the server may have stopped since its last check
        if not self._is_http(pool) or pool.fastcgi is not None or pool.protocol == "http2":
            return _CONNECTS
        return HealthCheck(expect_status=((200, 499 if own is None else 599),), timeout=_PROBE_TIMEOUT)

    def _is_udp(self, pool: Pool) -> bool:
        return any(each.udp is not None and each.udp.pool == pool.name for each in self._view.config.listeners)

    def _is_http(self, pool: Pool) -> bool:
        return not self._is_udp(pool) and pool.name not in pools_of_tcp(self._view.config.listeners)


def _id_of(deployment: Deployment) -> str:
    """All balancers of one command get the same id."""
    return sha256(msgspec.json.encode((deployment.owner, deployment.version))).hexdigest()[:16]


def _entries(addresses: Iterable[str]) -> list[Backend]:
    try:
        return [NewBackend(address=address).entry() for address in addresses]
    except ValueError as error:
        raise BadRequestError(400, "bad_body", str(error)) from None


def _misspelled(
    deployment: Deployment, targets: Iterable[ResolvedBackend], resolved: Iterable[ResolvedBackend]
) -> dict[str, str]:
    """Return the targets that are old servers under another spelling, or raise RefusedChangeError.

    Only between two host names can waiting help: a new container may have got the address of a stopped one.
    """
    entries = {entry.name: entry for entry in deployment.old + deployment.new + deployment.kept}
    old_names = names_of(deployment.old)
    old = {one.address: entries[one.name] for one in resolved if one.name in old_names}
    reasons = {}
    for target in targets:
        if entry := old.get(target.address):
            spelling = address_text(*address_of(entry))
            reasons[target.name] = f"it is the old server {spelling}; to keep that server, write it so"
            if not deployment.percent and not (is_name(entry) and is_name(entries[target.name])):
                raise RefusedChangeError(f"{target.name}: {reasons[target.name]}")
    return reasons
