"""Lets a forked daemon take its member from its own fork server. A zygote cannot give a supervisor a child."""

import os
import runpy
import subprocess
import sys
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from balancer import python_process
from balancer.daemon.member_process import early_member
from balancer.daemon.processes import fork_server
from tests.support.forking.linux import fits_command_line, set_command_line

ENTRY = "balancer.daemon.member"


def install() -> None:
    start = fork_server.start
    fork_server.start = lambda mains: start({**mains, ENTRY: _run_member})
    vars(early_member)["subprocess"] = SimpleNamespace(**vars(subprocess) | {"Popen": _start_member})


def _start_member(words: list[str], pass_fds: Sequence[int], **options: Any) -> fork_server.Child:
    if fork_server._server is None or not fits_command_line(words):
        return subprocess.Popen(words, pass_fds=pass_fds, **options)
    with open(os.devnull, "wb") as output:
        program = fork_server.Program(ENTRY, words[-1], ENTRY, tuple(pass_fds), streams={1: output.fileno()})
        return fork_server.spawn(program)


def _run_member(orders: str) -> int:
    set_command_line(python_process.command(ENTRY, orders))  # a successor reads the orders there
    sys.argv = [ENTRY, orders]
    try:
        runpy.run_module(ENTRY, run_name="__main__", alter_sys=True)
    except SystemExit as end:
        return int(end.code or 0)
    return 0
