"""Sends the same requests through the real nginx and HAProxy, and through their models in the campaign `harm`.

It takes under a minute. The exit status is 1 if the shares of failed requests differ by more than 5 points. That is a
second of a run, and chance decides by so much when nginx uses a backend again.
"""

import math
import sys
from dataclasses import replace
from functools import partial
from statistics import median
from typing import NamedTuple

import click

from balancer.config import model
from balancer.diagnosis.simulation.scenario import Request
from loadtest.resilience.capacity import side_by_side, troubles
from loadtest.resilience.capacity.conditions import CALM_SECONDS, CONDITIONS, PATIENCE_SECONDS, Condition, Figure
from loadtest.resilience.capacity.proxies import Proxy
from loadtest.resilience.capacity.run import RandomLoad
from loadtest.resilience.faults import AT_ONCE
from loadtest.resilience.harm.models.haproxy import INTER, Haproxy
from loadtest.resilience.harm.models.nginx import Nginx
from loadtest.resilience.harm.site import START, Fault, Site, Visits

TOLERANCE = 5.0
MODELS = {"nginx": Nginx, "haproxy": Haproxy}
_ZERO = INTER * math.ceil(START / INTER)  # the real load also begins with HAProxy's first check
_TROUBLE = _ZERO + CALM_SECONDS
_ROWS = {each.name: replace(each, figure=Figure.FAILED) for each in CONDITIONS}


class Case(NamedTuple):
    """`faults` describe the trouble of `condition` for the simulated servers."""

    condition: Condition
    faults: dict[str, list[Fault]]
    checks_wait: bool = False


def _restarts(backends: int, down: float, between: float) -> Case:
    trouble = troubles.rolling_restart(down, between)
    condition = Condition(name="", what="", trouble=trouble, backends=backends, work_seconds=0.02, rate=20, seconds=20)
    starts = [_TROUBLE + number * (down + between) for number in range(backends)]
    faults = {f"b{number}": [Fault(start, start + down, "refuses")] for number, start in enumerate(starts)}
    return Case(condition, faults)


_LEAVES = [Fault(_TROUBLE, math.inf, 503, targets=()), Fault(_TROUBLE + troubles.NOTICE_SECONDS, math.inf, 404)]
CASES = {
    "a hasty restart of two": _restarts(2, down=6.5, between=1.0),
    "a restart of the only backend": _restarts(1, down=6.5, between=0.0),
    "two of three leave": Case(_ROWS["two_leave"], {"b1": _LEAVES, "b2": _LEAVES}),
    "an export blocks checks": Case(_ROWS["long_export"], {}, checks_wait=True),
    "one hangs, with a timeout": Case(
        replace(_ROWS["one_hangs"], peers_retry=False, checks=True, short_timeout=True),
        {"b0": [Fault(_TROUBLE, math.inf, "hangs")]},
    ),
    "an overload with limits": Case(_ROWS["overload_limits"], {}),
}


def predicted(case: Case, peer: str, seed: int) -> float:
    """The percentage of requests that fail behind the model of `peer`."""
    condition = case.condition
    limit = condition.slots if condition.queue else None
    pool = model.Pool(
        name="web",
        backends=tuple(model.Backend(name=f"b{number}", max_connections=limit) for number in range(condition.backends)),
        health_check=model.HealthCheck() if condition.checks else None,
        timeouts=model.PoolTimeouts(first_byte=1.0 if condition.short_timeout else 60.0),
    )
    site = Site(
        pool=pool,
        rate=condition.rate,
        load=condition.rate / condition.capacity,
        slots=condition.slots,
        mean_time=condition.work_seconds,
        sigma=0.0,
        deadline=PATIENCE_SECONDS,
        checks_wait=case.checks_wait,
        faults=case.faults,
    )
    return 100 - 100 * MODELS[peer](site, _visits(condition, seed)).run().in_time


def _visits(condition: Condition, seed: int) -> Visits:
    load = RandomLoad(0, condition, seed)
    requests = []
    for due, each in zip(load.due, load.requests, strict=True):
        cost = troubles.EXPORT_SECONDS / condition.work_seconds if each.path == troubles.BAD_PAGE else 1.0
        requests.append(Request(_ZERO + due, "all", cost, patience=each.patience or None))
    return Visits(seed, requests)


@click.command(help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True, help="The table has their medians.")
def main(rounds: int) -> None:
    conditions = [replace(case.condition, name=name) for name, case in CASES.items()]
    peers = [Proxy(name) for name in MODELS]
    results = side_by_side.run_all(conditions, peers, rounds, AT_ONCE, partial(click.echo, err=True))
    print("| % of requests that fail | peer | real | model |\n|---|---|--:|--:|")
    differences = []
    for name, case in CASES.items():
        for peer, runs in sorted(results[name].items()):
            real = median(run.percent for run in runs)
            modelled = median(predicted(case, peer, seed) for seed in range(1, rounds + 1))
            differences.append(abs(real - modelled))
            note = ", disturbed" if any(run.disturbed for run in runs) else ""
            print(f"| {name} | {peer} | {real:.1f}{note} | {modelled:.1f} |")
    sys.exit(int(max(differences) > TOLERANCE))
