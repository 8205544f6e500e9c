"""Outside Linux, each command works or says that it needs Linux. The test removes names that macOS lacks."""

import json
import subprocess
import sys
from pathlib import Path

PROGRAM = """
import asyncio, ctypes, errno, json, os, select, signal, socket, sys, sysconfig, urllib.request, uuid
sysconfig.get_config_vars()
sys.platform = "darwin"
for module, names in (
    (os, "O_PATH sched_getaffinity memfd_create getresuid setresuid fdatasync posix_fallocate posix_fadvise splice"),
    (socket, "SOCK_NONBLOCK SOCK_CLOEXEC TCP_KEEPIDLE TCP_INFO TCP_USER_TIMEOUT SO_PEERCRED MSG_CMSG_CLOEXEC"),
    (select, "epoll POLLRDHUP"),
    (signal, "SIGPWR"),
    (errno, "ENONET"),
):
    for name in names.split():
        vars(module).pop(name, None)
from click.testing import CliRunner
from balancer.cli.main import main
results = [CliRunner().invoke(main, line.split(), catch_exceptions=False) for line in sys.argv[1:]]
print(json.dumps([(each.exit_code, each.output) for each in results]))
"""


def test_no_command_ends_in_a_traceback(project: Path) -> None:
    expected = {
        "--help": (0, "Check a configuration file"),
        "--version": (0, "outside Linux"),
        "schema": (0, "balancer configuration"),
        "example minimal": (0, "listeners:"),
        "check config/production.yaml": (0, "are not checked"),
        "check README.md": (1, "error"),
        "run a.yaml": (1, "needs Linux; run it in a container, or on Windows in WSL 2"),
        "demo": (1, "docker run"),
        "cluster status --json": (1, "needs Linux"),
    }
    command = [sys.executable, "-c", PROGRAM, *expected]
    done = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    for (status, text), (found, output) in zip(expected.values(), json.loads(done.stdout), strict=True):
        assert (found, text in output) == (status, True), output
