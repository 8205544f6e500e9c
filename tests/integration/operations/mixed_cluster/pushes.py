"""Pushes of the shared configuration. After each, the cluster must have what the command has reported.

All pushes are in one lane, so nothing else changes the stored version. Kills in other lanes may spoil any of them.
"""

import subprocess
import time
from collections.abc import Callable
from random import Random

from tests.integration.operations.mixed_cluster import agreement, shared_file
from tests.integration.operations.mixed_cluster.balancers import Balancer
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.journal import Violation

_ATTEMPTS = 12
_PUSH = ("config", "push", "site.yaml", "--base", "any")  # each edition is written anew, as by a pipeline
_NOT_STORED = ("nothing was changed", "no version was stored", "; rolled back at", "does not reach its cluster")


def push_first_version(site: Site) -> None:
    """No file includes it yet, and the other balancers may still run the baseline."""
    _write_edition(site, site.spared)
    assert any(site.command(site.spared, *_PUSH) == 0 for _ in range(_ATTEMPTS)), "the first push does not succeed"


def push(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    edition = _write_edition(site, balancer)
    _repeat_until("in use at", lambda: _run_checked(site, balancer, edition, *_PUSH))


def roll_back(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    history = site.shared_version()["history"]
    number = rng.choice(history[-5:-1] or history)["number"]
    edition = shared_file.edition_in(site.shared_version(number)["text"])
    _repeat_until("in use at", lambda: _run_checked(site, balancer, edition, "config", "rollback", "site", str(number)))


def push_wrong_health_check(site: Site, rng: Random) -> None:
    """It passes the dry run, so a balancer uses it and then rolls back."""
    balancer = rng.choice(site.balancers)
    edition = _write_edition(site, balancer, health_check="/pool/missing")
    _repeat_until("has no usable backend", lambda: _run_checked(site, balancer, edition, *_PUSH))
    if agreement.stored_edition(site) == edition:
        site.journal.report(Violation.DIFFERENT_CONFIGURATION, f"{edition} was stored with a wrong health check")


def push_what_one_refuses(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    refusing = rng.choice(site.balancers)
    _repeat_until(f"refused by {refusing.name}", lambda: _push_with_missing_file(site, balancer, refusing, rng))


def _push_with_missing_file(site: Site, balancer: Balancer, refusing: Balancer, rng: Random) -> str:
    """If the machine that lacks the file is down, the push succeeds. It then catches up when it gets the file."""
    page = f"sorry{rng.randrange(10**9)}.html"
    for other in site.balancers:
        if other is not refusing:
            other.put_file(page, b"sorry")
    before = agreement.stored_edition(site)
    edition = _write_edition(site, balancer, error_page=page)
    done = site.run(balancer, *_PUSH)
    if done.returncode == 0 and f"{refusing.name}: is not running" not in done.stdout:
        site.journal.report(Violation.DIFFERENT_CONFIGURATION, f"{refusing.name} lacks {page}, but:\n{done.stdout}")
    refusing.put_file(page, b"sorry")
    _check_outcome(site, done, before, edition)
    return done.stdout


def kill_push_command(site: Site, rng: Random) -> None:
    balancer = rng.choice(site.balancers)
    before = agreement.stored_edition(site)
    edition = _write_edition(site, balancer)
    with balancer.spawn(*_PUSH) as command:
        assert command.stdout is not None
        output = command.stdout.readline()  # the push has begun
        time.sleep(rng.uniform(0, 2))
        command.kill()
        output += command.stdout.read()
    done = subprocess.CompletedProcess(_PUSH, command.returncode, output)
    site.record(balancer, done, was_killed=True)
    _check_outcome(site, done, before, edition)


def _write_edition(site: Site, balancer: Balancer, **settings: str) -> str:
    edition = f"edition{next(site.edition_numbers)}"
    site.journal.note(f"  {edition}")
    balancer.put_file("site.yaml", shared_file.text(edition, site.witness_ports, **settings).encode())
    return edition


def _repeat_until(words: str, attempt: Callable[[], str]) -> None:
    """Repeat a command until its output has these words, because a spoiled push has tested too little."""
    for _ in range(_ATTEMPTS):
        if words in attempt():
            return
        time.sleep(5)
    raise AssertionError(f"no push prints {words!r}")


def _run_checked(site: Site, balancer: Balancer, edition: str, *words: str) -> str:
    before = agreement.stored_edition(site)
    done = site.run(balancer, *words)
    _check_outcome(site, done, before, edition)
    return done.stdout


def _check_outcome(site: Site, done: subprocess.CompletedProcess[str], before: str, pushed: str) -> None:
    if done.returncode == 0:
        outcome, allowed = "done", {pushed}
    elif any(words in done.stdout for words in _NOT_STORED):
        outcome, allowed = "refused or rolled back", {before}
    else:
        outcome, allowed = "interrupted", {before, pushed}
    site.journal.count(f"pushes: {outcome}")
    stored = agreement.stored_edition(site)
    if stored not in allowed:
        text = f"the cluster has {stored} after a push of {pushed} over {before}:\n{done.stdout}"
        site.journal.report(Violation.DIFFERENT_CONFIGURATION, text)
    agreement.check(site, stored)
