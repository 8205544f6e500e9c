"""One run of `balancer deploy`: begin, wait for the start, judge each step, drain the old backends, finish.

Invariant: the daemon has all state but the evidence, so another run can take over at any point. A signal only sets a
flag, so it never cuts an order in half.
"""

import secrets
from collections.abc import Iterator, Sequence
from time import sleep
from typing import Any
from urllib.parse import quote

import msgspec

from balancer.admin.changes import STOPPING, UPGRADING
from balancer.admin.deployments import PATH, Action, Order, Progress, ways_to_end
from balancer.admin.status import UNCHECKED, UP, BackendStatus
from balancer.cli.deploy_output import Output
from balancer.cli.pool_lines import failures
from balancer.cli.running_daemon import NoDaemonError, RefusedError, RunningDaemon, daemon_options
from balancer.clock import monotonic
from balancer.errors import BalancerError
from balancer.health.canary import Canary, Verdict
from balancer.health.comparison import Results

LOOK_EVERY = 0.5
_DAEMON_PATIENCE = 60.0  # seconds; enough for a restart or an upgrade
_LAST_CHECK_PATIENCE = 6.0  # seconds; one failed probe must not undo a deployment
EXIT_STATUS = {
    **dict.fromkeys(("deployed", "unchanged", "planned", "undone"), 0),
    **dict.fromkeys(("refused", "rolled_back"), 1),
    "not_reached": 2,
    "old_in_use": 3,
    **dict.fromkeys(("taken_over", "unfinished"), 4),
}
_VERDICTS = {
    Verdict.PASSED: "passed",
    Verdict.WORSE: "the new backends are worse",
    Verdict.UNDECIDED: "too little traffic for a verdict",
}


class Options(msgspec.Struct, frozen=True, kw_only=True):
    steps: list[int]
    step_time: float
    step_timeout: float
    require_verdict: bool
    start_timeout: float
    drain_timeout: float | None
    move_sessions: bool
    end_tunnels: bool


class _RollbackError(BalancerError):
    """The deployment must be undone. The message is the reason."""


class Run:
    _seen: Progress  # the daemon's latest answer

    def __init__(self, daemon: RunningDaemon, pool: str, options: Options, output: Output) -> None:
        self._daemon = daemon
        self._pool = pool
        self._options = options
        self._output = output
        self._owner = secrets.token_hex(8)
        self._ways_to_end = ways_to_end(pool, daemon_options())
        self._has_begun = False
        self._signals = 0

    def interrupt(self) -> None:
        self._signals += 1

    def carry_out(self, addresses: tuple[str, ...], *, undo: bool, dry_run: bool) -> str:
        """Return a key of EXIT_STATUS. Without `addresses`, take over the deployment that is under way."""
        try:
            self._order("plan" if addresses else "adopt", addresses=addresses)
            if addresses and not self._seen.old and not self._seen.new:
                return self._end("unchanged", "nothing to do: exactly these backends serve already")
            if not undo:
                self._show_plan()
            if dry_run:
                return self._end("planned", "dry run: nothing was changed")
            if addresses:
                self._order("begin", addresses=addresses)
            self._has_begun = True
            return self._undo("undone", "undone") if undo else self._deploy()
        except NoDaemonError as error:
            return self._fail("not_reached", error)
        except RefusedError as error:
            if error.code == "not_found":
                return self._end("refused", "the running daemon is too old for this command; run `balancer upgrade`")
            if error.code == "not_owner" and self._has_begun:
                return self._end("taken_over", f"ended from outside: {error}; see `balancer status`")
            return self._fail("unfinished" if self._has_begun else "refused", error)

    def _show_plan(self) -> None:
        seen = self._seen
        groups = {"new": seen.new, "old": seen.old, "kept": seen.kept}
        listed = "; ".join(f"{word} {', '.join(names)}" for word, names in groups.items() if names)
        self._output.event("plan", f"pool {self._pool}: {listed}", steps=self._options.steps, **groups)
        for note in (*seen.notes, *(f"pool {pool} uses an old server too" for pool in seen.other_pools)):
            self._output.event("note", f"note: {note}")

    def _deploy(self) -> str:
        options = self._options
        try:
            self._wait_until_ready(options.start_timeout)
            self._output.event("ready", "the new backends are ready")
            in_flight = sum(each.in_flight for each in self._seen.backends.values())
            canary = Canary(_last_minute(self._seen), in_flight, options.step_time, options.step_timeout)
            for percent in options.steps:
                if self._seen.new and percent >= self._seen.percent:
                    self._step(percent, canary)
            if work := self._drain():
                return self._end("old_in_use", f"the old backends still have {work}. {self._ways_to_end}")
            self._wait_until_ready(_LAST_CHECK_PATIENCE)
        except (_RollbackError, RefusedError) as error:
            return self._undo("rolled_back", f"rolled back: {error}")
        return self._finish()

    def _wait_until_ready(self, timeout: float) -> None:
        for elapsed in self._looks("check"):
            if not self._seen.unready:
                return
            if elapsed >= timeout:
                raise _RollbackError(f"not ready after {timeout:g} s: {_listed(self._seen.unready)}")
            self._output.progress(f"{elapsed:.0f} s, waiting for {_listed(self._seen.unready)}")

    def _step(self, percent: int, canary: Canary) -> None:
        self._order("shift", percent=percent)
        self._output.event("step", f"{percent} %: comparing the versions", percent=percent)
        canary.begin_step(percent)
        before = self._seen
        at_new = at_all = 0
        for elapsed in self._looks():
            seen = self._seen
            new = _attempts_between(before, seen, seen.new)
            old = _attempts_between(before, seen, seen.old + seen.kept)
            canary.add(new, old)
            before = seen
            at_new += new.requests
            at_all += new.requests + old.requests
            waiting = sum(each.in_flight for each in _named(seen, seen.new))
            verdict = canary.verdict(elapsed, is_out=bool(seen.failed), waiting=waiting if seen.is_http else 0)
            evidence = f"failed first attempts: new {_failed(canary.new)}, old {_failed(canary.old)}"
            evidence += f"; {waiting:,} in flight at the new backends" if waiting else ""
            if verdict is not None:
                break
            self._output.progress(f"{elapsed:.0f} s, {evidence}")
        assert verdict is not None, "the looks have no other end"
        share = round(100 * at_new / max(at_all, 1), 1)
        self._output.event(
            "verdict",
            f"{percent} % (seen {share:g} %): {_VERDICTS[verdict]}; {evidence}",
            percent=percent,
            seen_percent=share,
            verdict=verdict,
            new={"attempts": canary.new.requests, "failed": canary.new.failures},
            old={"attempts": canary.old.requests, "failed": canary.old.failures},
        )
        if verdict is Verdict.WORSE or (verdict is Verdict.UNDECIDED and self._options.require_verdict):
            raise _RollbackError(_listed(seen.failed) or _VERDICTS[verdict])

    def _drain(self) -> str:
        """Return the work that the old backends still have at the timeout, or ""."""
        options = self._options
        self._order("shift", percent=100, move_sessions=options.move_sessions or options.end_tunnels)
        self._output.event("draining", f"the traffic has moved; the old backends have {_work(self._seen) or 'no work'}")
        was_idle = False  # one look is not enough: the workers of an upgraded daemon report late
        for elapsed in self._looks():
            seen = self._seen
            if seen.new and all(each.word not in (UP, UNCHECKED) for each in _named(seen, seen.new)):
                self._wait_until_ready(_LAST_CHECK_PATIENCE)  # a probe tells a dead version from a broken page
            if options.end_tunnels and seen.in_flight:  # at each look, because a handshake may be under way
                self._order("end_tunnels")
            work = _work(seen)
            is_late = options.drain_timeout is not None and elapsed >= options.drain_timeout
            if is_late if work else was_idle:
                break
            was_idle = not work
            self._output.progress(f"{elapsed:.0f} s, the old backends have {work or 'no work'}")
        return work

    def _finish(self) -> str:
        other_pools = ", ".join(self._seen.other_pools)
        self._order("finish")
        seen = self._seen
        for line in seen.differs:
            self._output.event("differs", f"differs from the file: {line}")
        for note in seen.notes:
            self._output.event("note", f"note: {note}")
        if other_pools:
            return self._end("old_in_use", f"deployed, but other pools still use the old servers: {other_pools}")
        return self._end("deployed", f"deployed; you can stop {', '.join(seen.old)}" if seen.old else "deployed")

    def _undo(self, result: str, text: str) -> str:
        self._order("shift", percent=0)  # the old backends serve before the new ones leave
        for each in self._seen.backends.values():
            if each.name in self._seen.new and each.in_flight:
                self._output.event("note", f"note: {each.name} still has {each.in_flight:,} in flight")
            elif each.name in self._seen.old and each.state == "unhealthy":
                self._output.event("note", f"note: the old backend {each.name} is unhealthy: {each.evidence}")
        self._order("undo")
        return self._end(result, f"{text}; the pool is as before")

    def _fail(self, result: str, error: BalancerError) -> str:
        if self._has_begun:
            self._output.event("note", f"note: the deployment may still be under way. {self._ways_to_end}")
        return self._end(result, f"Error: {error}")

    def _end(self, result: str, text: str) -> str:
        self._output.event("result", text, result=result)
        return result

    def _looks(self, action: Action = "look") -> Iterator[float]:
        """Refresh `_seen` again and again, and yield the seconds since the first time."""
        began = monotonic()
        while True:
            self._order(action)
            if self._signals:
                raise _RollbackError("interrupted")
            yield monotonic() - began
            sleep(LOOK_EVERY)

    def _order(self, action: Action, **details: Any) -> None:
        """Once the deployment has begun, wait out a restart or an upgrade. A second signal ends this wait."""
        path = PATH.format(pool=quote(self._pool, safe="", errors="surrogateescape"))
        deadline = monotonic() + _DAEMON_PATIENCE
        while True:
            try:
                answer = self._daemon.ask(path, "POST", Order(action, self._owner, **details))
                self._seen = self._daemon.decoded(answer, Progress)
                return
            except (NoDaemonError, RefusedError) as error:
                may_pass = isinstance(error, NoDaemonError) or str(error) in (UPGRADING, STOPPING)
                if not (may_pass and self._has_begun) or self._signals > 1 or monotonic() >= deadline:
                    raise
            self._output.progress("waiting for the daemon")
            sleep(LOOK_EVERY)


def _named(seen: Progress, names: Sequence[str]) -> list[BackendStatus]:
    return [seen.backends[name] for name in names if name in seen.backends]


def _attempts_between(before: Progress, after: Progress, names: Sequence[str]) -> Results:
    attempts = Results()
    for name in names:
        first, last = (Results(*each.first_attempts.get(name, (0, 0))) for each in (before, after))
        if last.requests >= first.requests:  # otherwise the daemon has restarted
            attempts.add(last.requests - first.requests, max(last.failures - first.failures, 0))
    return attempts


def _last_minute(seen: Progress) -> Results:
    attempts = Results()
    for each in _named(seen, seen.old + seen.kept):
        lately = each.last_minute
        attempts.add(lately.requests, lately.errors + (lately.unanswered if seen.is_http else 0))
    return attempts


def _work(seen: Progress) -> str:
    work = [f"{seen.in_flight:,} requests or tunnels (see --end-tunnels)"] if seen.in_flight else []
    if any(each.keeps_sessions for each in _named(seen, seen.old)):
        work.append("sessions, until idle for `sticky.ends_after` (see --move-sessions)")
    return " and ".join(work)


def _failed(attempts: Results) -> str:
    return f"{failures(attempts.failures, attempts.requests)} of {attempts.requests:,}"


def _listed(reasons: dict[str, str]) -> str:
    return "; ".join(f"{name}: {reason}" for name, reason in reasons.items())
