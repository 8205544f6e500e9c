"""`balancer run`: run the daemon in the foreground."""

import io
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from typing import TYPE_CHECKING

import click

from balancer import python_process
from balancer.cli.config_argument import config_argument
from balancer.cli.pydantic_plugins import without_pydantic_plugins

if TYPE_CHECKING:
    from balancer.daemon.member_process.early_member import EarlyMember


@click.command()
@config_argument
def command(config: str) -> None:
    """Run the balancer with the configuration file CONFIG, in the foreground. The default is ./balancer.yaml.

    When it serves, it prints a line `listening NAME URL` for each address, and `admin URL`. SIGTERM, SIGQUIT or Ctrl-C
    stops it gracefully, and a second signal stops it at once. SIGHUP reloads the configuration, SIGUSR1 opens
    the log files again, and SIGUSR2 upgrades to the installed version. Exit status: 0 stopped by a signal, 1 the
    configuration cannot be used, 2 an address cannot be bound, 3 it crashed.
    """
    # The supervisor installs its handlers for these signals a fraction of a second later. Until then, each signal would
    # end the process. So block them, and unblock what our parent has blocked.
    signal.pthread_sigmask(signal.SIG_SETMASK, {signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2})
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if our parent ignores it, each wait for a child would fail
    python_process.collect_rarely()
    _open_closed_streams()
    from balancer.daemon.handover import keeper
    from balancer.daemon.handover.service_manager import ServiceManager
    from balancer.daemon.saved_state import given_path

    predecessor = keeper.from_environ(os.environ, keeper.PREDECESSOR_FD)
    channel = keeper.from_environ(os.environ, keeper.KEEPER_FD)
    replaces = os.environ.pop(keeper.REPLACES, "")
    sockets: list[tuple[str, int]] = []
    warning = ""
    if channel is None:  # if there is a channel, a keeper has already started this process
        sockets, warning = _inherited()
        with suppress(FileNotFoundError):  # without a current folder, the start reports a missing file
            given_path.remember(config, os.environ)
        again = _command_again(config)
        descriptors = [descriptor for _, descriptor in sockets]
        channel = keeper.divide(again, ServiceManager.from_environ(os.environ), descriptors)
    announces_stops = bool(os.environ.pop(keeper.ANNOUNCES_STOPS, ""))
    # From here on, this code runs only in the process of the supervisor. So the imports below use no memory in the
    # keeper. Ignore SIGTTOU, because the supervisor writes to the terminal although only the keeper is in the
    # foreground.
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)
    try:
        with _streams_installed_afterwards(warning) as warnings:
            with redirect_stderr(warnings), python_process.permanent_imports():
                member = _start_member_early(config) if predecessor is None else None
                from balancer.daemon.processes import lean_modules

                lean_modules.install()
                with without_pydantic_plugins():
                    from balancer.daemon.preload import MAINS
                from balancer.daemon.processes import fork_server
            fork_server.start(MAINS)
            # Only the supervisor uses this code. If the fork server had it too, each page in use would exist twice.
            with redirect_stderr(warnings), python_process.permanent_imports():
                from balancer.daemon.processes import held_modules

                held_modules.hold()
                from balancer.daemon.handover import held_sockets
                from balancer.daemon.handover.keeper_link import KeeperLink
                from balancer.daemon.handover.takeover import Predecessor, inherited_sockets
                from balancer.daemon.processes.process_setup import set_title
                from balancer.daemon.startup import supervise
    # This happens, for example, if a dependency of the new version is missing. The keeper shows the error to the
    # operator.
    except Exception as error:
        keeper.send(channel, keeper.FAILED, why=repr(error))
        raise
    set_title("supervisor")
    before = None if predecessor is None else Predecessor(predecessor)
    inheritance = held_sockets.unpack(replaces) if replaces else inherited_sockets(sockets)
    code = supervise(config, KeeperLink(channel, announces_stops=announces_stops), before, inheritance, member)
    fork_server.stop()
    sys.exit(code)


def _open_closed_streams() -> None:
    """Otherwise a socket would get the number of a standard stream, and all forks would keep it open."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)


@contextmanager
def _streams_installed_afterwards(warning: str) -> Iterator[io.StringIO]:
    """Yield a buffer for standard error. The streams that never block have threads, so they must follow the fork."""
    from balancer.telemetry import standard_streams

    warnings = io.StringIO()
    try:
        yield warnings
    finally:
        standard_streams.install(uses_stdout=True)
        sys.stderr.write(warning + warnings.getvalue())


def _start_member_early(config: str) -> EarlyMember | None:
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    python_process.run_urgently()
    from balancer.daemon.member_process import early_member

    member = early_member.start(config)
    os.setpriority(os.PRIO_PROCESS, 0, usual)
    return member


def _inherited() -> tuple[list[tuple[str, int]], str]:
    """Return the listening sockets that systemd kept during a restart, or opened for this daemon, and a warning."""
    from balancer.daemon.handover.service_manager import InheritedError, inherited

    try:
        return inherited(os.environ, os.getpid()), ""
    except InheritedError as error:
        return [], f"balancer: {error}; the inherited sockets are ignored, and the addresses are bound again\n"


def _command_again(config: str) -> list[str]:
    """Return the command that starts a successor. The command runs whichever version is installed at that time.

    If a script started this process, the command contains the path of this script. The path may be a link that an
    upgrade redirects to another installation.
    """
    with suppress(FileNotFoundError):  # without a current folder, the start reports a missing file
        config = os.path.join(os.getcwd(), config)  # as in a reload, because the folder may get replaced
    script = os.path.abspath(sys.argv[0])
    if os.access(script, os.X_OK) and not script.endswith(".py"):
        return [script, "run", config]
    return python_process.command("balancer", "run", config)
