"""A zygote imports the modules of one program, and then forks that program for each request.

Its arguments are the descriptor for requests, the program's name, and padding for the command lines of its forks.
A request has the command line, the folder and the environment, and as descriptors a socket for the answer, those that
the program inherits, and the namespaces to enter. The fork answers with its pid.
The zygote ends when its requester closes the socket.
"""

import ast
import atexit
import fcntl
import gc
import json
import os
import pkgutil
import runpy
import socket
import sys
import threading
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from tests.support.forking.linux import fork_sibling, set_command_line

READY = b"ready"
MESSAGE_MAX = 128 * 1024
DESCRIPTORS_MAX = 253  # SCM_MAX_FD of Linux


def _import_all_named_in(module: str) -> None:
    """Also lazy imports and those within functions, by which a command delays its costly modules."""
    spec = find_spec(module)
    if spec is None or spec.origin is None:
        raise ModuleNotFoundError(module)
    for node in ast.walk(ast.parse(Path(spec.origin).read_bytes())):
        if isinstance(node, ast.Import | ast.ImportFrom):
            exec(ast.unparse(node).removeprefix("lazy "), {})


def _preload(program: str) -> None:
    """`program` is a module, or `balancer COMMAND`."""
    module, _, command = program.partition(" ")
    if command:
        module = import_module("balancer.cli.main").main.get_command(None, command).callback.__module__
    _import_all_named_in(module)
    if command == "cluster":
        for found in pkgutil.iter_modules(sys.modules["balancer.cli.cluster"].__path__, "balancer.cli.cluster."):
            import_module(found.name)
    elif command == "run":
        from tests.support.forking import children

        _import_all_named_in(children.ENTRY)
        children.install()


def _serve(requests: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Returns only in the forks, each time with a request."""
    requests.send(READY)
    while True:
        message, descriptors, _, _ = socket.recv_fds(requests, MESSAGE_MAX, DESCRIPTORS_MAX)
        if not message:
            sys.exit()
        if fork_sibling() == 0:
            return json.loads(message), descriptors
        for descriptor in descriptors:
            os.close(descriptor)


def _moved_above(number: int, descriptor: int) -> int:
    moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD, number + 1)
    os.close(descriptor)
    return moved


def _exit_without_teardown(code: int) -> None:
    """Freeing the modules would copy most pages of the zygote. With other threads, Python's own exit follows."""
    if all(thread.daemon or thread is threading.main_thread() for thread in threading.enumerate()):
        atexit._run_exitfuncs()
        with suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)


def main() -> None:
    gc.disable()
    _preload(sys.argv[2])
    gc.freeze()  # a collection in a fork would copy all pages
    gc.enable()
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which the forks would lack"
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        request, (answer, *descriptors) = _serve(requests)
    numbers = [0, 1, 2, *request["passed"]]
    answer, *descriptors = (_moved_above(max(numbers), each) for each in (answer, *descriptors))
    for namespace in descriptors[len(numbers) :]:
        os.setns(namespace)
        os.close(namespace)
    # The zygote's streams are pipes. So Python's objects never seek, and suit everything but a terminal.
    for number, descriptor in zip(numbers, descriptors, strict=False):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if request["new_session"]:
        os.setsid()
    os.chdir(request["folder"])
    sys.path[0] = os.getcwd()
    os.environ.clear()
    os.environ.update(request["environ"])
    set_command_line(request["words"])
    sys.orig_argv = request["words"]
    _, _, *sys.argv = request["words"]
    os.write(answer, b"%d" % os.getpid())
    os.close(answer)
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if isinstance(end.code, int):
            _exit_without_teardown(end.code)
        raise


if __name__ == "__main__":
    main()
