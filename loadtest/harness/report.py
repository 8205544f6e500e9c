"""What the reports of all measurements share: the machine and its programs, figures with intervals, the JSON file."""

import json
import math
import os
import platform
import ssl
import subprocess
import time
from collections.abc import Mapping
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from loadtest.harness.builds import Build
from loadtest.harness.processes import environment
from loadtest.harness.statistics import Estimate
from loadtest.harness.templates import LOADTEST

_PACKAGES = ("balancer", "uvloop", "httptools", "msgspec")


def shown(estimate: Estimate, digits: int) -> str:
    """`17.3 [16.9 - 17.7]`; without an interval only the figure."""
    if math.isnan(estimate.low):
        return f"{estimate.value:,.{digits}f}"
    return f"{estimate.value:,.{digits}f} [{estimate.low:,.{digits}f} - {estimate.high:,.{digits}f}]"


def machine() -> dict[str, object]:
    """Where and with what: commit, host, versions."""
    return {
        "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": first_line("git", "-C", str(LOADTEST), "rev-parse", "HEAD"),
        "uncommitted_changes": bool(first_line("git", "-C", str(LOADTEST), "status", "--porcelain", "-uno")),
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "load_average_before": os.getloadavg()[0],
        "python": platform.python_version(),
        "openssl": ssl.OPENSSL_VERSION,
        **{name: version(name) for name in _PACKAGES},
        "nginx": first_line("nginx", "-v"),
        "haproxy": first_line("haproxy", "-v"),
        "wrk": first_line("wrk", "-v"),
    }


def print_host(console: Console, host: Mapping[str, object], build: Build | None) -> None:
    """What was measured, and where."""
    if build is not None:
        console.print(build.balancer, build.python, sep="\n", soft_wrap=True)
    console.print(
        f"{host['time']}, commit {str(host['commit'])[:12]}{' with changes' if host['uncommitted_changes'] else ''}, "
        f"{host['cores']} cores, {host['cpu']}, {host['nginx']}, {host['haproxy']}",
        soft_wrap=True,
    )


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def first_line(*argv: str) -> str:
    """The first line that a program prints, to either stream; empty when there is none."""
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=10, check=False, env=environment())
    except FileNotFoundError:
        return "not installed"
    said = (done.stdout + done.stderr).strip().splitlines()
    return said[0] if said else ""


def write(path: Path, content: dict[str, object]) -> None:
    """Writes the document as JSON, its folder made if need be."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")
