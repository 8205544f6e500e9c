"""A zygote imports the modules of one program, and then forks that program for each request.

Its arguments are the descriptor for requests, the program's name, and padding for the command lines of its forks.
A request has the command line, the folder and the environment, and as descriptors a socket for the answer and the
three standard streams. The fork answers with its pid. The zygote ends when its requester closes the socket.
"""

import ast
import gc
import json
import os
import pkgutil
import runpy
import socket
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from tests.support.forking.linux import fork_sibling, set_command_line

READY = b"ready"
MESSAGE_MAX = 128 * 1024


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
        from tests.support.forking import members

        _import_all_named_in(members.ENTRY)
        members.install()


def _serve(requests: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Returns only in the forks, each time with a request."""
    requests.send(READY)
    while True:
        message, descriptors, _, _ = socket.recv_fds(requests, MESSAGE_MAX, 4)
        if not message:
            sys.exit()
        if fork_sibling() == 0:
            return json.loads(message), descriptors
        for descriptor in descriptors:
            os.close(descriptor)


def _take_streams(descriptors: list[int]) -> None:
    """The zygote's streams are pipes. So Python's objects never seek, and suit everything but a terminal."""
    for number, descriptor in enumerate(descriptors):
        os.dup2(descriptor, number)
        os.close(descriptor)


def main() -> None:
    gc.disable()
    _preload(sys.argv[2])
    gc.freeze()  # a collection in a fork would copy all pages
    gc.enable()
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which the forks would lack"
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        request, (answer, *streams) = _serve(requests)
    _take_streams(streams)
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
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
