"""Reads a configuration file for a command, with the shared configurations that a daemon of this machine has saved."""

from collections.abc import Callable, Mapping

from balancer.config.load import Loaded, nothing_further
from balancer.config.reading.files import UnreadableError
from balancer.daemon.loading.config_file import read_config
from balancer.errors import Problem
from balancer.python_process import IS_LINUX
lazy from balancer.daemon.saved_state import state_folder  # only Linux has what it imports
lazy from balancer.fleet.saved import saved_shared


def read_local_config(path: str, further: Callable[[Loaded], list[Problem]] = nothing_further) -> Loaded:
    """Raises UnusableFileError and ConfigError, as `read_config` does."""
    return read_config(path, further, saved_on_this_machine)


def saved_on_this_machine(path: str, runtime_dir: str | None, token_file: str | None) -> Mapping[str, bytes]:
    """The `SharedTexts` of commands. They need not run with the account or the environment of the daemon."""
    if not IS_LINUX:
        return {}
    copies = saved_shared.load(state_folder.directories(path, runtime_dir, likely=True), token_file, of_any_user=True)
    if copies.problem:
        raise UnreadableError(f"{copies.problem}; use sudo, or `balancer check --shared FILE`")
    return copies.texts
