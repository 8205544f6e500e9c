"""The mixed run with three balancers at the usual site: an upgrade, then edits, pushes, deployments and kills.

docs/internals/testing.md has its verdicts, variables and files.
"""

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from tests.integration.operations.mixed_cluster import downloads, kills, operations, planted_faults, pushes, troubles
from tests.integration.operations.mixed_cluster.cluster_site import Size
from tests.integration.operations.mixed_cluster.run import Lane, Plan, Run
from tests.support.daemons.usual_site import HOSTS
from tests.support.real_parts.programs import RECIPES_PYTHON
from tests.support.running.tiers import scaled

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
    pytest.mark.real_part("nginx", "prometheus", RECIPES_PYTHON),
]

SHOP = [*[operations.edit_shop] * 4, operations.drain_shop_backend, operations.deploy_shop]
SEARCH = [
    *[operations.edit_search, operations.remove_and_return_backend] * 2,
    operations.weigh_search_backend,
    operations.deploy_search,
    operations.deploy_search_in_steps,
    operations.deploy_bad_search,
    operations.change_workers,
    operations.reload_bad_file,
    operations.rotate_log,
    operations.look_around,
]
KILLS = [
    *[kills.kill_worker] * 3,
    kills.kill_keeper,
    kills.kill_supervisor,
    kills.freeze_supervisor,
    kills.kill_member,
    kills.freeze_member,
    kills.kill_majority,
    kills.kill_fork_server,
    kills.kill_loader,
    kills.kill_function,
    kills.kill_certificate_process,
    kills.upgrade_again,
]
TROUBLES = [
    troubles.overload_shop,
    troubles.overload_search,
    troubles.burst_at_shop,
    troubles.crash_shop_server,
    troubles.crash_search_server,
]
PUSHES = [
    *[pushes.push, pushes.kill_push_command] * 2,
    pushes.roll_back,
    pushes.push_what_one_refuses,
    pushes.push_wrong_health_check,
]
# The kills are so far apart that no keeper gives up, as it does after six lost supervisors in ten minutes.
ALL_LANES = [
    Lane(SHOP, pause=30),
    Lane(SEARCH, pause=20),
    Lane(KILLS, pause=25),
    Lane(TROUBLES, pause=60),
    Lane(PUSHES, pause=12),
    Lane([downloads.download_everywhere], pause=3),
]
# Each start of a supervisor costs seconds of CPU time, so this plan has few.
SMALL = Plan(
    seed=1,
    lanes=[
        Lane([kills.kill_worker, operations.deploy_search, kills.kill_member]),
        Lane([operations.edit_shop]),
        Lane([troubles.burst_at_shop]),
        Lane([pushes.push]),
        Lane([downloads.download_once]),
    ],
    size=Size(hosts=HOSTS[-1:], workers=1, old_balancers=1),
    users=6,
    client_pause=1.5,
    scrape_interval=5,  # the last planted fault waits for a scrape
)


def assert_no_violation(run: Run) -> None:
    shown = "\n".join(f"{violation}: {text}" for violation, text in run.journal.violations[:20])
    assert not run.journal.violations, f"{shown}\n\nThe logs are in {run.journal.folder}."
    assert run.journal.counts["Prometheus: up is 1"]
    assert run.journal.counts["reports: status 200"]


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_mishaps_in_a_cluster_harm_no_bystander(tmp_path: Path) -> None:
    with ExitStack() as stack:
        run = Run(stack, SMALL, tmp_path)
        run.play(planted_faults.DORMANT_BUGS)
        assert_no_violation(run)
        assert run.journal.counts["downloads: served"]
        assert run.journal.counts["downloads: seen with a temporary file"]
        planted_faults.assert_each_verdict_can_fail(run)  # here, because a second site would double the cost


@pytest.mark.full(small="test_mishaps_in_a_cluster_harm_no_bystander")
@pytest.mark.timeout(0)  # the length is free, and each step has a deadline
def test_a_long_run_of_mishaps_harms_no_bystander(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    released = os.environ.get("MIXED_RELEASE")
    plan = Plan(
        seed=int(os.environ.get("MIXED_SEED") or Random().randrange(1_000_000)),
        seconds=float(os.environ.get("MIXED_SECONDS") or scaled(600)),
        released=Path(released, "balancer") if released else None,
        lanes=ALL_LANES,
        size=Size(hosts=HOSTS, workers=2, old_balancers=3),
        users=12,
        client_pause=0.5,
    )
    with capsys.disabled(), ExitStack() as stack:
        print(f"\nMIXED_SEED={plan.seed}, logs in {tmp_path}", flush=True)
        run = Run(stack, plan, tmp_path)
        run.play()
        run.stop_clients()
        print(run.monitor.summary(), flush=True)
    assert_no_violation(run)
