"""Each backend gets the share of requests that docs/concepts/balancing.md promises. The backends are real servers.

tests/simulation/test_shares.py checks the same without sockets, with every strategy in every condition.
"""

import asyncio
import http.client
import json
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.share_load import REQUESTS_PER_CLIENT, Clients, backends
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.running.tiers import scaled
from tests.support.samples.promised_shares import CONDITIONS, STRATEGIES, State, promised, settings_for, slack

AT_ONCE = 20  # requests to each pool
ALL_AT_ONCE = 320  # requests to all pools
type Pool = tuple[str, str]  # the condition and the strategy
ALL: list[Pool] = list(product(CONDITIONS, STRATEGIES))
FEW = [pool for number, pool in enumerate(ALL) if number % 5 == 0]
"""Each condition with one or two strategies, and each strategy in two conditions or more."""


def pool_name(pool: Pool) -> str:
    return "-".join(pool)


def configuration(pools: Sequence[Pool], ports: dict[str, int], workers: int, *, after_reload: bool) -> dict[str, Any]:
    """A configuration in which a slow start lasts longer than the test, so that no backend leaves its first step."""
    found = {}
    for pool in pools:
        condition, strategy = pool
        first, last = CONDITIONS[condition][0], CONDITIONS[condition][-1]
        state = last if after_reload and len(last.weights) > len(first.weights) else first
        found[pool_name(pool)] = {
            **settings_for(STRATEGIES[strategy], state.weights.values()),
            "slow_start": "24h" if last.starting else "off",
            "backends": [
                {"name": name, "address": f"127.0.0.1:{ports[name]}", "weight": weight, "backup": name == state.backup}
                for name, weight in state.weights.items()
            ],
        }
    return {
        "workers": workers,
        "listeners": {"web": {"bind": "127.0.0.1:0", "trusted_proxies": ["127.0.0.1/32"]}},
        "routes": [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in found],
        "pools": found,
    }


def change(daemon: Daemon, pool: Pool, before: State, after: State) -> None:
    """Change weights and drain backends while the daemon runs."""
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=60)) as connection:
        for name in before.weights:
            changes: dict[str, object] = {}
            if before.weights[name] != after.weights[name]:
                changes["weight"] = after.weights[name]
            if name == after.drained:
                changes["state"] = "drain"
            if changes:
                path = f"/api/v1/pools/{pool_name(pool)}/backends/{name}"
                connection.request("PATCH", path, json.dumps(changes), daemon.admin_headers)
                response = connection.getresponse()
                assert (response.status, response.read())[0] == 200


def differences(pool: Pool, state: State, served: Counter[str], at_once: int, workers: int) -> list[str]:
    """Return a line for each backend whose share is not as promised. Prints all shares."""
    requests = served.total()
    # The last turn of each worker may not reach all backends, and requests in flight may be unevenly distributed.
    uneven = workers * (REQUESTS_PER_CLIENT if pool[1] == "sticky_cookie" else 1)
    if pool[1] == "least_connections":
        # Requests in flight are whole: the weights 5, 1 and 1 divide 20 into 14, 3 and 3, however long the load lasts.
        rounding = requests // (2 * at_once) if at_once > 1 else 0
        uneven += max(at_once, rounding)
    found, shares = [], []
    for name, share in promised(state).items():
        measured = served[name] / requests
        allowed = slack(pool[1], state, share, requests) + (uneven / requests if share else 0.0)
        shares.append(f"{name} {100 * measured:6.2f} ({100 * share:5.2f})")
        if abs(measured - share) > allowed:
            found.append(f"{pool_name(pool)}, {at_once} at once: {name} got {measured:.3f}, promised is {share:.3f}")
    print(f"{pool[0]:12} {pool[1]:18} {at_once:3} at once  {'  '.join(shares)}", flush=True)
    return found


async def measure(pools: Sequence[Pool], folder: Path, workers: int, requests: int) -> list[str]:
    """Send this number of requests to each pool, half of them before its change. Returns the wrong shares."""
    found = []
    async with backends("abcd") as ports:
        before = configuration(pools, ports, workers, after_reload=False)
        with await asyncio.to_thread(Daemon, before, folder) as daemon:
            clients = {
                pool: Clients(daemon.address("web"), f"/{pool_name(pool)}", cookies=pool[1] == "sticky_cookie")
                for pool in pools
            }

            async def send(place: int) -> None:
                changing = [pool for pool in pools if place < len(CONDITIONS[pool[0]])]
                rounds = [
                    (changing[start : start + ALL_AT_ONCE // at_once], at_once)
                    for at_once in (1, AT_ONCE)
                    for start in range(0, len(changing), ALL_AT_ONCE // at_once)
                ]
                for together, at_once in rounds:
                    counts = [requests // len(CONDITIONS[pool[0]]) // 2 for pool in together]
                    loads = [clients[pool].send(count, at_once) for pool, count in zip(together, counts, strict=True)]
                    for pool, served in zip(together, await asyncio.gather(*loads), strict=True):
                        state = CONDITIONS[pool[0]][place]
                        found.extend(differences(pool, state, served, at_once, workers))

            await send(0)
            for pool in pools:
                await asyncio.to_thread(change, daemon, pool, CONDITIONS[pool[0]][0], CONDITIONS[pool[0]][-1])
            daemon.write(configuration(pools, ports, workers, after_reload=True))
            assert (await asyncio.to_thread(by_request, daemon)).ok
            await send(1)
    return found


@pytest.mark.ci
@pytest.mark.parametrize("workers", [3, 1])
async def test_each_strategy_distributes_requests_as_documented_in_a_few_scenarios(
    workers: int, tmp_path: Path
) -> None:
    assert await measure(FEW, tmp_path, workers, 400) == []


@pytest.mark.full(small="test_each_strategy_distributes_requests_as_documented_in_a_few_scenarios")
@pytest.mark.parametrize("workers", [1, 3])
async def test_each_strategy_distributes_requests_as_documented_in_all_scenarios(workers: int, tmp_path: Path) -> None:
    assert await measure(ALL, tmp_path, workers, scaled(1000)) == []
