"""`python -m tests.coverage_gate`: branch coverage of the deciding packages; exits 1 when one is below the limit.

Only default tests that aim at these packages run, because coverage makes tests several times slower.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).resolve().parent.parent
# The packages that decide (docs/internals/architecture.md), and the configuration.
PACKAGES = (
    *("protocols/http1", "protocols/http2", "routing", "health", "balancing", "cache/rules", "protocols/logins"),
    *("cluster/engine", "cluster/raft", "cluster/paxos", "cluster/store", "config"),
)
TESTS = (
    *(f"tests/unit/{package}" for package in PACKAGES),
    # Some rules are tested through the code that calls them.
    *(f"tests/unit/proxy/upstream/test_{name}.py" for name in ("retrying", "wait_queue", "wait_queue_workers")),
    *(f"tests/unit/daemon/health/test_{name}.py" for name in ("latest_results", "standings")),
    *(f"tests/unit/migration/traefik/test_{name}.py" for name in ("options", "protection", "reader", "sources")),
    *(f"tests/virtual/test_{name}.py" for name in ("busy_backend", "hedge", "outage", "preflights", "silence")),
    *(f"tests/virtual/test_{name}.py" for name in ("backend_timeouts", "http2_clients", "queue", "rewrite")),
    *(f"tests/virtual/test_{name}.py" for name in ("guards", "request_troubles")),
    *(f"tests/property/test_{name}.py" for name in ("field_lines", "routing_shortcuts")),
    "tests/unit/cluster/api/zookeeper",
)
# These take long with coverage, and the other tests reach their branches.
SLOW = ("tests/unit/cluster/engine/test_storm.py", "tests/unit/health/test_eligibility.py")
LIMIT = 95.0  # percent of branches


def measured(report: Path) -> int:
    """Run the tests with coverage of the packages, the result as JSON to `report`; pytest's exit code."""
    command = [sys.executable, "-m", "pytest", *TESTS, "-m", "not (ci or full)", "-n", "2", "-p", "no:cacheprovider"]
    command += [f"--ignore={file}" for file in SLOW]
    command += [f"--cov=balancer/{package}" for package in PACKAGES]
    command += ["--cov-branch", "--cov-report=", f"--cov-report=json:{report}"]
    environ = os.environ | {"COVERAGE_FILE": str(report.with_name("data"))}
    return subprocess.run(command, cwd=PROJECT, env=environ, check=False).returncode


def shortfalls(files: Mapping[str, Any]) -> list[str]:
    """Print the coverage of each package with its subpackages, and return the packages below the limit."""
    short = []
    for package in PACKAGES:
        own = [file["summary"] for name, file in files.items() if name.startswith(f"balancer/{package}/")]
        total = sum(summary["num_branches"] for summary in own)
        percent = 100 * sum(summary["covered_branches"] for summary in own) / total if total else 0.0
        print(f"{package:16} {percent:6.2f} % of {total} branches{'' if percent >= LIMIT else f'  BELOW {LIMIT} %'}")
        if percent < LIMIT:
            short.append(package)
    return short


def main() -> int:
    """0 when the tests pass and every package has branches enough that are covered."""
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder) / "coverage.json"
        code = measured(report)
        if code:
            print("the tests failed: coverage says nothing", file=sys.stderr)
            return code
        return 1 if shortfalls(json.loads(report.read_text(encoding="utf-8"))["files"]) else 0


if __name__ == "__main__":
    sys.exit(main())
