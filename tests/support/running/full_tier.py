"""Runs the tier `full` in several processes.

Invariant: while a test of `ALONE` runs, no other process runs a test or keeps a module's fixtures.
"""

import fcntl
import os
from collections.abc import Generator
from pathlib import Path

import pytest

ALONE = (
    "tests/fuzz/test_endings.py",
    "tests/integration/balancing/test_shares.py",
    "tests/integration/cache/test_cache_crowds.py",
    "tests/integration/coordination/test_cluster_upgrade.py::test_daemons_become_an_encrypted_cluster",
    "tests/integration/coordination/test_duties.py",
    "tests/integration/coordination/test_one_file.py::test_machines_that_are_not_listed",
    "tests/integration/coordination/test_partitioned_leader.py",
    "tests/integration/coordination/test_patroni.py::test_no_more_writes_are_lost",
    "tests/integration/coordination/test_patroni.py::test_the_primary_stays_while_all_members_restart",
    "tests/integration/coordination/test_registered_backends.py",
    "tests/integration/diagnosis/test_simulate_log.py",
    "tests/integration/faults/test_faults.py",
    "tests/integration/logins/test_rate_limits_sizes.py::test_three_balancers",
    "tests/integration/operations/test_mixed_run.py",
    "tests/integration/operations/test_processes.py",
    "tests/integration/operations/test_reload_soak.py::test_reloads_under_load",
    "tests/integration/sites/test_visitors.py",
    "tests/integration/tls/test_automatic_certificates.py",
    "tests/integration/tls/test_tls.py",
)
"""How the ids of the tests begin that need the machine: their loads have fixed rates, or they limit real time."""

LONGEST = (
    "tests/integration/coordination/test_patroni.py",
    "tests/integration/operations/test_mixed_cluster.py",
    "tests/integration/releases/test_release_files.py",
    "tests/mutation/test_mutation.py",
    "tests/conformance/test_conformance.py",
    "tests/integration/releases/test_readme.py",
    "tests/integration/operations/test_operations.py",
    "tests/integration/operations/test_million_connections.py",
    "tests/integration/discovery/test_real_kubernetes.py",
    "tests/fuzz/test_versions.py",
    "tests/simulation/cluster/test_cluster.py",
    "tests/simulation/operations/test_operations.py",
    "tests/simulation/operations/test_fleet.py",
)
"""These files begin first and in this order, so that no core waits for them at the end."""


def rank(item: pytest.Item) -> int:
    """The key that sorts the tests: `LONGEST` first, and `ALONE` last."""
    if item.nodeid.startswith(ALONE):
        return len(LONGEST) + 1
    file = item.nodeid.partition("::")[0]
    return LONGEST.index(file) if file in LONGEST else len(LONGEST)


class MachineLock:
    """A plugin for each process. Tests share a lock on `folder`, and those of `ALONE` take it for themselves."""

    def __init__(self, folder: Path) -> None:
        self._descriptor = os.open(folder, os.O_RDONLY)

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # the wait must not count for the test's timeout
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        fcntl.flock(self._descriptor, fcntl.LOCK_EX if item.nodeid.startswith(ALONE) else fcntl.LOCK_SH)
        try:
            return (yield)
        finally:
            if nextitem is None or nextitem.path != item.path:  # the fixtures of the module have ended
                fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def pytest_sessionfinish(self) -> None:
        os.close(self._descriptor)
