"""One run of `balancer deploy`: begin, wait for the start, judge each step, drain the old backends, finish.

All targets take each step together, and go back together. After the last verdict, nothing goes back by itself.

Invariant: the daemons have all state but the evidence, so another run can take over at any point. A signal only sets a
flag, so it never cuts an order in half.
"""

import secrets
import traceback
from collections.abc import Iterable, Iterator, Sequence
from time import sleep
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from balancer.admin import balancers
from balancer.admin.changes import STOPPING, UPGRADING
from balancer.admin.deployments import (
    IN_CLUSTER,
    PATH,
    RUNNING,
    SCOPE,
    Action,
    Order,
    Progress,
    Scope,
    scope_words,
    ways_to_end,
)
from balancer.cli.deploy.evidence import VERDICTS, Evidence
from balancer.cli.deploy.output import Output
from balancer.cli.deploy.target import Target
from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.other_balancers import missing_balancers
from balancer.cli.running_daemon import RefusedError, RunningDaemon, daemon_options
from balancer.clock import monotonic, time_left
from balancer.errors import BalancerError
from balancer.health.canary import Verdict

# All times are in seconds.
LOOK_EVERY = 0.5
STREAM_GRACE = 30.0
REQUEST_GRACE = 300.0  # for downloads and uploads, which a client cannot simply open again
_WATCH_TIMES = (4.0, 8.0)  # step time and timeout without --steps; with the last look, the wait is at most 10 s
_PAGE_GRACE = 3.0  # a page that was loaded just before the move asks for its next file within this time
_RELAYED_LOOK_EVERY = 2.0  # each look at another balancer writes to the cluster
_DAEMON_PATIENCE = 60.0  # enough for a restart or an upgrade
_CLUSTER_PATIENCE = 30.0  # enough for an election, and for a dead balancer to no longer count as stalled
_LAST_CHECK_PATIENCE = 6.0  # one failed probe must not stop a deployment
_ALLOW_ABSENT = "If that balancer has no clients and the cluster has a majority, --allow-absent goes ahead without it"
EXIT_STATUS = {
    **dict.fromkeys(("deployed", "unchanged", "planned", "undone"), 0),
    **dict.fromkeys(("refused", "rolled_back"), 1),
    "not_reached": 2,
    "old_in_use": 3,
    **dict.fromkeys(("taken_over", "unfinished"), 4),
}


class Options(msgspec.Struct, frozen=True, kw_only=True):
    steps: list[int]
    step_time: float
    step_timeout: float
    require_verdict: bool
    no_verdict: bool
    start_timeout: float
    drain_timeout: float | None
    move_sessions: bool
    end_tunnels: bool
    everywhere: bool | None  # None lets the daemon decide
    local_form: str
    message: str
    allow_absent: bool
    require_all: bool
    back: bool
    finish: bool
    undo: bool
    dry_run: bool


class _StopError(BalancerError):
    """The deployment cannot go on. The message is the reason."""


class Run:
    def __init__(self, daemon: RunningDaemon, targets: Sequence[Target], options: Options, output: Output) -> None:
        self._daemon = daemon
        self._targets = list(targets)
        self._all_targets: list[Target] = []  # also those that wait aside for the last step
        self._options = options
        self._output = output
        self._owner = secrets.token_hex(8)
        self._everywhere = options.everywhere or options.allow_absent or options.require_all
        self._pools = ",".join(each.pool for each in targets)
        self._others: list[str] = []  # the other balancers that may run
        self._not_covered: list[str] = []
        self._absent: list[str] = []  # the members that --allow-absent leaves out
        self._name = ""  # of the balancer that the command talks to, if it can fail over
        self._has_begun = False
        self._signals = 0
        self._message = "; ".join(filter(None, (options.message, "--back" * options.back)))  # for the history

    @property
    def _ways_to_end(self) -> str:
        scope = scope_words(self._everywhere or self._options.everywhere)
        if self._options.allow_absent:
            scope.append("--allow-absent")
        return ways_to_end(self._pools, [*scope, *daemon_options()])

    def interrupt(self) -> None:
        self._signals += 1

    def carry_out(self) -> str:
        """Return a key of EXIT_STATUS."""
        options = self._options
        try:
            self._reach_targets("adopt" if options.finish or options.undo else "plan")
            self._all_targets = list(self._targets)
            if options.undo:
                if self._not_covered and not self._everywhere:
                    self._note(f"a deployment at {_joined(self._not_covered)} would stay as it is (see --cluster)")
                return self._undo("undone", "undone")
            self._show_plan()
            if options.dry_run:
                return self._end("planned", "dry run: nothing was changed")
            return self._deploy()
        except NoDaemonError as error:
            return self._fail("not_reached", error)
        except RefusedError as error:
            if error.code == "not_owner" and self._has_begun:
                return self._end("taken_over", f"ended from outside: {error}; see `balancer status`")
            return self._fail("unfinished" if self._has_begun else "refused", error)

    # ---- the plan

    def _reach_targets(self, action: Action) -> None:
        if self._options.allow_absent:
            self._reach_running_targets(action)
            return
        self._find_scope()
        self._find_balancers()
        try:
            self._ask_targets(action)
        except RefusedError as error:
            if error.code != "out_of_reach":
                raise
            raise RefusedError(f"{error}. {_ALLOW_ABSENT}", error.code) from None

    def _reach_running_targets(self, action: Action) -> None:
        """Begin again if a balancer has just failed, because the cluster needs a moment to notice that."""
        own = list(self._targets)
        deadline = monotonic() + _CLUSTER_PATIENCE
        while True:
            try:
                self._find_scope()
                self._find_balancers()
                self._ask_targets(action)
                break
            except RefusedError as error:
                if error.code != "out_of_reach" or self._signals or monotonic() >= deadline:
                    raise
            self._targets = list(own)
            sleep(LOOK_EVERY)
        if self._absent and action == "plan" and self._would_split_sessions():
            raise RefusedError(
                f"not reached through the cluster: {_joined(self._absent)}. If a balancer returns during the "
                "deployment, it logs out the users of the new servers. To accept that, add --move-sessions"
            )
        if self._absent:
            text = f"note: not reached, so nothing changes there now: {_joined(self._absent)}"
            self._output.event("absent", text, balancers=self._absent)

    def _would_split_sessions(self) -> bool:
        may_move = self._options.move_sessions or self._options.end_tunnels
        return not may_move and any(target.seen.session_wait and target.seen.new for target in self._targets)

    def _find_scope(self) -> None:
        """Decide where the command acts. In the cluster, `--back` gets one target for all balancers."""
        if self._options.everywhere is False:
            return
        scopes = {target: self._scope_of(target) for target in self._targets}
        wide = [target.pool for target, scope in scopes.items() if scope.everywhere]
        if wide and len(wide) < len(scopes):
            raise RefusedError(f"only {_joined(wide)} would be deployed at all balancers; add --cluster or --local")
        self._everywhere |= bool(wide)
        for target, scope in scopes.items():
            if scope.everywhere and self._options.back:
                target.addresses = scope.former

    def _scope_of(self, target: Target) -> Scope:
        facts = [("back", "true")] if self._options.back else [("address", each) for each in target.addresses]
        query = [SCOPE, urlencode(facts, errors="surrogateescape"), IN_CLUSTER if self._everywhere else ""]
        try:
            answer = self._daemon.ask(f"{_path(target)}?{'&'.join(filter(None, query))}")
        except RefusedError as error:
            if error.code != "out_of_reach":
                raise
            raise RefusedError(
                f"{error}. To change only this balancer: `{self._options.local_form}`", error.code
            ) from None
        return self._daemon.decoded(answer, Scope)

    def _find_balancers(self) -> None:
        answer = self._daemon.ask(_path(self._targets[0]))
        self._daemon.stay()  # the list of the others depends on who has answered
        others = self._daemon.decoded(answer, list[str])
        if not self._everywhere:
            self._others = self._not_covered = others
            return
        if len(self._daemon.urls) > 1:
            self._name = self._daemon.decoded(self._daemon.ask(balancers.PATH), balancers.Balancers).name
        # A cluster forgets a stopped balancer that is no member, as at an etcd. So ask who has run lately.
        if self._options.require_all and (missing := missing_balancers(self._daemon)):
            raise RefusedError(
                f"not reached through the cluster: {_joined(missing)}. "
                "If no client reaches them either, replace --require-all with --allow-absent"
            )
        if self._options.allow_absent:
            answer = self._daemon.ask(f"{_path(self._targets[0])}?{RUNNING}", timeout=_DAEMON_PATIENCE)
            running = self._daemon.decoded(answer, list[str])
            self._absent = [name for name in others if name not in running]
            others = running
        self._others = others
        self._targets += [Target(one.pool, one.addresses, one.checks, name) for name in others for one in self._targets]

    def _ask_targets(self, action: Action) -> None:
        """Leave out other balancers without the pool, and the targets that an interrupted run has not left open."""
        for target in list(self._targets):
            try:
                back = self._options.back and not target.addresses
                self._order(target, action, addresses=target.addresses, back=back, checks=target.checks)
            except RefusedError as error:
                is_idle = error.code == "not_owner" or (error.code == "unknown_pool" and target.balancer)
                self._targets.remove(target)
                if not is_idle or not self._targets:
                    raise
                self._note(f"{target} is left out: {error}")
                if error.code == "not_owner":
                    self._not_covered.append(str(target))

    def _show_plan(self) -> None:
        options = self._options
        for target in self._targets:
            seen = target.seen
            groups = {"new": seen.new, "old": seen.old, "kept": seen.kept}
            listed = "; ".join(f"{word} {', '.join(names)}" for word, names in groups.items() if names)
            place = {"pool": target.pool, "balancer": target.balancer}
            self._output.event("plan", f"{target}: {listed}", steps=options.steps, **place, **groups)
            if options.steps and seen.old and not seen.new:
                text = f"{target}: these addresses serve already, so --steps has no new version to compare"
                if options.require_verdict:
                    raise RefusedError(text)
                self._note(text)
        self._show_notes()
        if pools := self._other_pools():
            self._note(f"other pools use an old server too: {pools}")
        own = list(dict.fromkeys(target.pool for target in self._targets))
        if sharing := sorted({pool for target in self._targets for pool in target.seen.sharing_pools}.difference(own)):
            self._note(
                f"users of the new servers will have no session in {_joined(sharing)}. "
                f"To avoid this, deploy the pools together, as {','.join(own + sharing)}"
            )

    def _other_pools(self) -> str:
        moving = {target.pool for target in self._targets if target.is_open or not self._has_begun}
        return _joined(pool for target in self._targets for pool in target.seen.other_pools if pool not in moving)

    # ---- the steps

    def _deploy(self) -> str:
        # An earlier run has made these final. They join the others only for the last wait, so they cannot go back.
        final = [target for target in self._targets if target.seen.is_final]
        for target in final:
            self._order(target, "adopt")
        self._targets = [target for target in self._targets if target not in final]
        try:
            for target in self._targets:
                if not target.is_open:
                    self._order(target, "begin", addresses=target.addresses, back=self._options.back)
            if self._targets:
                self._try_version()
        except NoDaemonError:
            raise  # a rollback would not reach it either
        except Exception as error:  # without its last verdict, a version must not keep the traffic
            if not self._has_begun:
                raise
            if isinstance(error, _StopError | RefusedError):
                return self._undo("rolled_back", f"rolled back: {error}")
            try:
                return self._undo("rolled_back", f"rolled back after an internal error: {error!r}")
            finally:
                traceback.print_exception(error)
        self._targets += final
        try:
            if work := self._drain():
                return self._end("old_in_use", f"the old backends still have {work}. {self._ways_to_end}")
            self._wait_until_ready(_LAST_CHECK_PATIENCE)
        except _StopError as error:
            result = "old_in_use" if self._signals else "unfinished"
            return self._end(result, f"{error}; the traffic stays at the new backends. {self._ways_to_end}")
        return self._finish()

    def _try_version(self) -> None:
        options = self._options
        self._wait_until_ready(options.start_timeout, with_pages=True)
        self._output.event("ready", "the new backends are ready")
        by_pool: dict[str, list[Target]] = {}
        for target in self._targets:
            if target.seen.new:
                by_pool.setdefault(target.pool, []).append(target)
        times = (options.step_time, options.step_timeout) if options.steps else _WATCH_TIMES
        pools = [Evidence(each, *times) for each in by_pool.values()]
        for percent in options.steps:
            if pools and all(percent >= target.seen.percent for target in self._targets):
                self._step(percent, pools)
        has_moved = all(target.seen.percent == 100 for target in self._targets)  # so --finish always has an end
        if options.steps or options.back or options.no_verdict or has_moved:
            return
        if idle := _joined(pool.pool for pool in pools if not pool.is_expected):
            self._note(f"pool {idle} has too little traffic for a verdict, so the new backends are not compared")
        if busy := [pool for pool in pools if pool.is_expected]:
            self._step(100, busy, move_sessions=options.move_sessions or options.end_tunnels)

    def _wait_until_ready(self, timeout: float, *, with_pages: bool = False) -> None:
        for elapsed in self._looks("check", with_pages=with_pages):
            unready = _joined(f"{name}: {why}" for each in self._targets for name, why in each.seen.unready.items())
            if not unready:
                return
            if elapsed >= timeout:
                raise _StopError(f"not ready after {timeout:g} s: {unready}")
            self._output.progress(f"{elapsed:.0f} s, waiting for {unready}")

    def _step(self, percent: int, pools: Sequence[Evidence], *, move_sessions: bool = False) -> None:
        self._order_all("shift", percent=percent, move_sessions=move_sessions)
        self._output.event("step", f"{percent} %: comparing the versions", percent=percent)
        for pool in pools:
            pool.begin_step(percent)
        for elapsed in self._looks():
            for pool in pools:
                pool.judge(elapsed)
            verdicts = [pool.verdict for pool in pools]
            if Verdict.WORSE in verdicts or None not in verdicts:
                break
            self._output.progress(f"{elapsed:.0f} s, {pools[verdicts.index(None)]}")
        for pool in pools:
            if pool.verdict is None:
                continue
            place = f" of pool {pool.pool}" if len(pools) > 1 else ""
            text = f"{percent} %{place} (seen {pool.share:g} %): {VERDICTS[pool.verdict]}; {pool}"
            facts = {"pool": pool.pool, "percent": percent, "seen_percent": pool.share, "verdict": pool.verdict}
            self._output.event("verdict", text, **facts, **pool.counts())
            if pool.verdict is Verdict.WORSE or (pool.verdict is Verdict.UNDECIDED and self._options.require_verdict):
                raise _StopError(pool.reason())

    # ---- the last wait

    def _drain(self) -> str:
        """Return the work that the old backends still have at the timeout, or ""."""
        options = self._options
        self._order_all("commit", move_sessions=options.move_sessions or options.end_tunnels)
        if not any(target.seen.old for target in self._targets):
            return ""
        self._output.event("draining", f"the traffic has moved; the old backends have {self._work() or 'no work'}")
        timeout = options.drain_timeout
        if timeout is None:
            timeout = max(target.seen.session_wait for target in self._targets) + REQUEST_GRACE
        was_idle = False  # one look is not enough: the workers of an upgraded daemon report late
        lent = 0
        lent_at = 0.0
        for elapsed in self._looks():
            if any(target.looks_dead for target in self._targets):
                self._wait_until_ready(_LAST_CHECK_PATIENCE)  # a probe tells a dead version from a broken page
            for target in self._targets:
                self._hasten(target, elapsed)
            if (total := sum(target.lent_files for target in self._targets)) != lent:
                lent, lent_at = total, elapsed
            work = self._work()
            if work and elapsed >= timeout:
                break
            if not work and was_idle and elapsed >= min(lent_at + _PAGE_GRACE, timeout):
                break
            was_idle = not work
            self._output.progress(f"{elapsed:.0f} s, the old backends have {work or 'no work'}")
        return work

    def _hasten(self, target: Target, elapsed: float) -> None:
        """End what has had its time. With --drain-timeout, only the operator ends sessions and streams."""
        has_defaults = self._options.drain_timeout is None
        if has_defaults and target.keeps_sessions and elapsed >= max(target.seen.session_wait, STREAM_GRACE):
            self._order(target, "commit", move_sessions=True)
        is_due = elapsed >= STREAM_GRACE and not target.keeps_sessions  # a session would open its stream there again
        if is_due and target.seen.lends:
            self._order(target, "stop_lending")
        if target.seen.in_flight and (self._options.end_tunnels or (has_defaults and is_due)):
            self._order(target, "end_tunnels")  # at each look, because a handshake may be under way

    def _work(self) -> str:
        in_flight = sum(target.seen.in_flight for target in self._targets)
        work = [f"{in_flight:,} requests or tunnels (see --end-tunnels)"] if in_flight else []
        if waits := [target.seen.session_wait for target in self._targets if target.keeps_sessions]:
            idle = time_left(max(waits)) if max(waits) >= 120 else f"{max(waits):g} s"
            work.append(f"sessions, until idle for {idle} (see `sticky.ends_after` and --move-sessions)")
        return " and ".join(work)

    # ---- the end

    def _finish(self) -> str:
        leaving = [each for target in self._targets for each in target.old]
        addresses = tuple({address: None for each in leaving for address in (each.address, *each.addresses)})
        self._order_all("finish")
        for line in dict.fromkeys(line for target in self._targets for line in target.seen.differs):
            self._output.event("differs", f"differs from the file: {line}")
        self._show_notes()
        has_changed = any(target.seen.old or target.seen.new for target in self._targets)
        result = "deployed" if has_changed else "unchanged"
        text = "deployed" if has_changed else "nothing to do: exactly these backends serve already"
        old = _joined(name for target in self._targets for name in target.seen.old)
        if self._everywhere and not self._is_stored():
            self._note("the cluster has not stored the result, so see `balancer status` before you add a balancer")
        elif self._everywhere and not has_changed:
            text += ", and the cluster has stored them"
        if pools := self._other_pools():
            return self._end("old_in_use", f"{text}, but other pools still use the old servers: {pools}")
        if self._absent and not self._is_stored():
            absent = _joined(self._absent)
            return self._end("unfinished", f"{text}, but not at {absent}; repeat the command when all members run")
        if absent := _joined(self._absent):
            self._note(f"{absent} will apply it on return")
            text += f", but not yet at {absent}"
        if others := _joined(self._not_covered):
            return self._end(result, f"{text}; before you stop a server, also deploy at {others} (see --cluster)")
        if not old:
            return self._end(result, text)
        if users := _joined(self._users_of(addresses)):
            return self._end("old_in_use", f"{text}, but the old servers may still be in use: {users}")
        if self._everywhere and (missing := _joined([*self._absent, *missing_balancers(self._daemon)])):
            old += f", unless clients still reach {missing}"
        return self._end(result, f"{text}; you can stop {old}")

    def _users_of(self, addresses: tuple[str, ...]) -> Iterator[str]:
        """Ask all balancers about all old servers, because they may have had different ones, and other pools."""
        for balancer in ("", *self._others) if self._others else ():
            order = Order("find_users", self._owner, addresses=addresses, balancer=balancer)
            try:
                answer = self._daemon.ask(_path(self._targets[0]), "POST", order, timeout=_DAEMON_PATIENCE)
                pools = self._daemon.decoded(answer, list[str])
            except (NoDaemonError, RefusedError) as error:
                yield str(error)
                continue
            yield from (str(Target(pool, (), balancer=balancer)) for pool in pools)

    def _is_stored(self) -> bool:
        """One balancer is enough for each pool."""
        stored = {target.pool for target in self._targets if target.seen.is_stored}
        return all(target.pool in stored for target in self._targets)

    def _undo(self, result: str, text: str) -> str:
        """A target that refuses does not keep the others at a bad version."""
        refusals = []
        self._message = "; ".join(filter(None, (self._message, text.removeprefix("rolled back: "))))
        for target in self._targets:
            try:
                if target.is_open:
                    self._undo_at(target)
            except RefusedError as error:
                refusals.append(error)
        if refusals:
            raise RefusedError(_joined(map(str, refusals)), refusals[0].code)
        return self._end(result, f"{text}; the pool is as before")

    def _undo_at(self, target: Target) -> None:
        self._order(target, "shift", percent=0)  # the old backends serve before the new ones leave
        if self._options.end_tunnels and any(each.in_flight for each in target.new):
            self._order(target, "end_tunnels")
        for each in target.seen.backends.values():
            if each.name in target.seen.new and each.in_flight:
                self._note(f"{each.name} still has {each.in_flight:,} in flight")
            elif each.name in target.seen.old and each.state == "unhealthy":
                self._note(f"the old backend {each.name} is unhealthy: {each.evidence}")
        self._order(target, "undo")

    def _fail(self, result: str, error: BalancerError) -> str:
        if self._has_begun:
            self._note(f"the deployment may still be under way. {self._ways_to_end}")
        return self._end(result, f"Error: {error}")

    def _end(self, result: str, text: str) -> str:
        self._output.event("result", text, result=result)
        return result

    def _show_notes(self) -> None:
        for note in dict.fromkeys(note for target in self._targets for note in target.seen.notes):
            self._note(note)

    def _note(self, text: str) -> None:
        self._output.event("note", f"note: {text}")

    # ---- orders

    def _looks(self, action: Action = "look", *, with_pages: bool = False) -> Iterator[float]:
        """Refresh all targets again and again, and yield the seconds since the first time."""
        began = monotonic()
        while True:
            for target in self._targets:
                self._order(target, action, checks=target.checks if with_pages else ())
            if self._signals:
                raise _StopError("interrupted")
            yield monotonic() - began
            sleep(_RELAYED_LOOK_EVERY if self._everywhere else LOOK_EVERY)

    def _order_all(self, action: Action, **details: Any) -> None:
        for target in self._targets:
            self._order(target, action, **details)

    def _order(self, target: Target, action: Action, **details: Any) -> None:
        """Once the deployment has begun, wait out a restart or an upgrade. A second signal ends this wait."""
        path = _path(target)
        if self._options.allow_absent and action == "plan":
            path += f"?{RUNNING}"
        elif self._everywhere:
            path += f"?{IN_CLUSTER}"
        deadline = monotonic() + _DAEMON_PATIENCE
        fail_overs_left = len(self._daemon.urls) - 1 if self._name else 0
        while True:
            order = Order(action, self._owner, balancer=target.balancer, **details)
            try:
                answer = self._daemon.ask(path, "POST", order, timeout=_DAEMON_PATIENCE, message=self._message)
                break
            except (NoDaemonError, RefusedError) as error:
                if not (_may_pass(error) and self._has_begun) or self._signals > 1:
                    raise
                if isinstance(error, NoDaemonError) and fail_overs_left and self._fail_over():
                    fail_overs_left -= 1
                    deadline = monotonic() + _DAEMON_PATIENCE
                elif monotonic() >= deadline:
                    raise
            self._output.progress("waiting for the daemon")
            sleep(LOOK_EVERY)
        target.seen = self._daemon.decoded(answer, Progress)
        target.is_open = action not in ("plan", "finish", "undo")
        self._has_begun |= target.is_open

    def _fail_over(self) -> bool:
        """Go on through another balancer. The lost one stays a target, and gets its orders through the cluster."""
        try:
            answer = self._daemon.fail_over(balancers.PATH)
        except NoDaemonError, RefusedError:  # the caller tries again, and reports its own error at the end
            return False
        lost, self._name = self._name, self._daemon.decoded(answer, balancers.Balancers).name
        if lost == self._name:
            return False
        for target in self._all_targets:
            name = target.balancer or lost
            target.balancer = "" if name == self._name else name
        self._others = [lost, *(name for name in self._others if name != self._name)]
        self._note(f"balancer {lost} does not answer, so the command goes on through {self._name}")
        return True


def _may_pass(error: NoDaemonError | RefusedError) -> bool:
    return (
        isinstance(error, NoDaemonError) or error.code == "out_of_reach" or str(error).endswith((UPGRADING, STOPPING))
    )


def _path(target: Target) -> str:
    return PATH.format(pool=quote(target.pool, safe="", errors="surrogateescape"))


def _joined(texts: Iterable[str]) -> str:
    return ", ".join(dict.fromkeys(texts))
