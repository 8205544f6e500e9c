"""The start of a supervisor process: from reading the configuration file to running a `Supervisor`.

Some steps may need the rights of root, so their order matters: read the files, change to the configured user, lock the
runtime folder, bind the addresses. A successor gets the open folder and sockets from its predecessor. If the successor
cannot serve, it reports the reason to the predecessor.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import uvloop
from msgspec.structs import replace

from balancer.admin.tokens import Tokens
from balancer.config.excerpt.loading import load_again
from balancer.config.load import Loaded
from balancer.config.model import Config
from balancer.config.model.config import SCHEME
from balancer.config.reading.shared_parts import awaited_in, refusals_of
from balancer.daemon.admin.servers import as_listeners
from balancer.daemon.admin.token_files import token_in
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.handover.takeover import Inheritance, Predecessor, Replaced, TakeoverError
from balancer.daemon.handover.upgrade_rule import objection_to_keeper, objection_to_predecessor
from balancer.daemon.handover.vacancy_notice import answer_waiting
from balancer.daemon.loading.config_file import UnusableFileError, included_in, load_texts, read_config
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.loading.path_origins import as_user_of
from balancer.daemon.loading.worker_files import FilesError, read_files
from balancer.daemon.member_process import early_member
from balancer.daemon.member_process.early_member import EarlyMember
from balancer.daemon.privileges import privileges, runtime_dir
from balancer.daemon.privileges.descriptor_limit import raise_descriptor_limit
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.privileges.runtime_dir import RuntimeDir, RuntimeDirError
from balancer.daemon.processes.exit_codes import BAD_CONFIGURATION, CANNOT_BIND, CRASHED, UnableError
from balancer.daemon.saved_state import given_path, state_folder
from balancer.daemon.saved_state.earlier_files import PredecessorFolders
from balancer.daemon.saved_state.site_mark import Site, SiteMark, site_of
from balancer.daemon.saved_state.state_folder import StateFolder
from balancer.daemon.starting.change_user import change_user
from balancer.daemon.starting.missing_parts import can_serve
from balancer.daemon.starting.moved_state import adopt_moved_state
from balancer.daemon.starting.opened import Opened
from balancer.daemon.starting.upgrade_steps import RunningSite, missing_steps
from balancer.daemon.supervisor import Supervisor
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.daemon.workers.shared_memory import CONNECTION_COLUMNS
from balancer.disk.text_encoding import EncodingError
from balancer.errors import ConfigError, Problem
from balancer.fleet.saved import saved_shared
from balancer.telemetry import events, logs, standard_streams
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.listening import BindError

log = get_logger()

# If an address is in use, the daemon waits at most this many seconds for it to become free. After a `kill -9`, the old
# workers keep the addresses open until they notice that their supervisor has died.
PATIENCE_AFTER_CRASH = 6.0
_WITHOUT_COPY = (
    "This is the saved version of a shared configuration. To start without it, and to take the cluster's current "
    f"version, delete {saved_shared.FILE} in the state directory."
)
_WITH_COPY = "This is the shared configuration in use. Follow the advice above, or first push a corrected version."


def supervise(
    config_path: str,
    keeper: KeeperLink,
    predecessor: Predecessor | None,
    inheritance: Inheritance,
    member: EarlyMember | None,
) -> int:
    """Run a supervisor in the foreground until it ends. `member` is a cluster member that was started early. The member
    ends with this process.

    Returns the exit code: 0 after a requested stop, 1 if the configuration cannot be used, 2 if an address cannot be
    bound or another daemon runs here, 3 after a crash.
    """
    try:
        return _supervise(config_path, keeper, predecessor, inheritance, member)
    except UnableError as error:
        lines = str(error).splitlines()
        for line in lines:
            sys.stderr.write(line if error.code == BAD_CONFIGURATION and error.verbatim else f"balancer: {line}")
            sys.stderr.write("\n")
        _report_failure(predecessor, inheritance, lines)
        return error.code
    except Exception as error:
        log.exception(events.DAEMON_CRASHED)
        _report_failure(predecessor, inheritance, [f"it crashed: {error!r}"])
        return CRASHED


def _report_failure(predecessor: Predecessor | None, inheritance: Inheritance, reasons: list[str]) -> None:
    """Write the last lines, and pass the reasons to the predecessor, which then has this process killed."""
    if inheritance.replaced is not None:
        answer_waiting(sock for address in inheritance.admin for sock in address.sockets)
    if predecessor is None:
        # Only the log has the reasons, so a stalled reader gets more time than usual.
        standard_streams.flush(patience=standard_streams.LAST_LINES_SECONDS)
    else:
        standard_streams.flush()
        predecessor.refuse(reasons)


def _supervise(
    config_path: str,
    keeper: KeeperLink,
    predecessor: Predecessor | None,
    inheritance: Inheritance,
    member: EarlyMember | None,
) -> int:
    if predecessor is not None and (objection := objection_to_keeper(keeper)):
        raise UnableError(objection, BAD_CONFIGURATION)
    is_lenient = partial(_is_lenient, predecessor, inheritance)
    loaded = _read(config_path, is_lenient, inheritance.replaced, _WITHOUT_COPY if predecessor is None else _WITH_COPY)
    logs.configure(loaded.config.log.level, loaded.config.log.format, sys.stderr, process="supervisor")
    default_state = state_folder.default_path(config_path, os.environ, os.geteuid())
    may_adopt = loaded.config.runtime_dir is None and predecessor is None and inheritance.replaced is None
    doubt = adopt_moved_state(_site(config_path, loaded), loaded.config) if may_adopt else ""
    if may_adopt and awaited_in(loaded.texts) and os.path.exists(default_state / saved_shared.FILE):
        loaded = _read(config_path, is_lenient, None)  # the adopted state has the shared parts
    sys.stderr.writelines(f"{problem}\n" for problem in loaded.warnings)
    config, included, texts = loaded.config, included_in(loaded), loaded.texts
    lenient = is_lenient(config)
    source = early_member.identify(config_path, texts.main)
    raise_descriptor_limit()
    if len(config.listeners) >= CONNECTION_COLUMNS:
        raise UnableError(f"listeners: at most {CONNECTION_COLUMNS - 1} can be counted", BAD_CONFIGURATION)
    default_place = runtime_dir.default_path(config_path, os.environ, os.geteuid())
    place = config.runtime_dir or default_place
    mark = None if config.runtime_dir else SiteMark(_site(config_path, loaded))
    state = StateFolder(
        Path(config.runtime_dir or default_state), Path(place), mark, default_of_root=_of_root(config, default_state)
    )
    if config.runtime_dir is None:
        state_folder.warn_of_hidden_link(config_path, os.environ)
    try:
        if predecessor is not None:
            inheritance = _offer_of(predecessor, config)
            if inheritance.addresses and (refusals := refusals_of(texts)):
                raise UnableError(refusals[0], BAD_CONFIGURATION)
            _check_steps(config, predecessor, inheritance)
        shared = saved_shared.load(state_folder.directories(config_path, config.runtime_dir), config.token_file)
        files, tokens = _read_named_files(config, inheritance.replaced, lenient=lenient)
        change_user(config, privileges.find_account(config.user, config.group), lenient=lenient)
    except (FilesError, PrivilegeError, OSError, EncodingError, TakeoverError) as error:
        raise UnableError(error, BAD_CONFIGURATION) from error
    inherited = _predecessor_folders(inheritance)
    if predecessor is not None:
        _check_member(config, predecessor, inherited)
    try:
        runtime = _runtime_folder(str(place), inheritance, keeper.pid)
        runtime.inherited |= inheritance.replaced is not None  # a failed start must leave its files to the next one
        runtime.temporary = config.runtime_dir is None
    except RuntimeDirError as error:
        raise UnableError(error, CANNOT_BIND) from error
    try:
        with contextlib.ExitStack() as opened:
            opened.callback(runtime.close)
            state.restore(default_state, [default_place], inherited, level=inheritance.level)
            patience = PATIENCE_AFTER_CRASH if runtime.after_crash else 0.0
            bindings = ListeningSockets.open(config, patience=patience, inherited=inheritance.addresses, ahead=lenient)
            opened.callback(bindings.remove_files)
            opened.callback(bindings.close)
            opened.callback(bindings.http3.close)
            if doubt:  # only now, because an address in use is the better explanation
                raise UnableError(doubt, BAD_CONFIGURATION, verbatim=True)
            admin = _open_admin(config, patience, inheritance, ahead=lenient)
            opened.callback(admin.remove_files)
            new = partial(
                Supervisor,
                config,
                config_path,
                Opened(
                    bindings,
                    admin,
                    runtime,
                    state,
                    files,
                    tokens,
                    source,
                    member,
                    included,
                    texts,
                    shared,
                    inheritance.replaced is not None,
                    loaded.memo,
                ),
                keeper=keeper,
                predecessor=predecessor,
                replaced=inheritance.replaced,
            )
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                return runner.run(_serve(new))
    except BindError as error:
        raise UnableError(error, CANNOT_BIND) from error


def _read_named_files(config: Config, replaced: Replaced | None, *, lenient: bool) -> tuple[dict[str, bytes], Tokens]:
    """A replacement begins with the contents in use. Like any running daemon, it then takes each usable change."""
    with as_user_of(config):
        files = read_files(config, lenient=lenient, known={} if replaced is None else replaced.files)
        if replaced is not None and replaced.tokens is not None:
            return files, replaced.tokens
        return files, Tokens(token_in(config.admin.token_file), token_in(config.admin.read_token_file))


def _of_root(config: Config, default_state: Path) -> Path | None:
    return None if config.root_paths.user is None else default_state


def _site(config_path: str, loaded: Loaded) -> Site:
    return site_of(given_path.find(config_path, os.environ), loaded.texts.main, loaded.config)


def _check_steps(config: Config, predecessor: Predecessor, inheritance: Inheritance) -> None:
    folders = _predecessor_folders(inheritance)
    with as_user_of(config):
        if folders and (steps := missing_steps(RunningSite(config, inheritance.level, predecessor.pid, *folders))):
            raise UnableError("\n".join(steps), BAD_CONFIGURATION)


def _offer_of(predecessor: Predecessor, config: Config) -> Inheritance:
    inheritance = predecessor.offer()
    folders = _predecessor_folders(inheritance)
    with as_user_of(config):
        if folders and (objection := objection_to_predecessor(inheritance.level, folders.runtime)):
            raise UnableError(objection, BAD_CONFIGURATION)
    return inheritance


def _check_member(config: Config, predecessor: Predecessor, inherited: PredecessorFolders | None) -> None:
    if config.coordination is None or config.coordination.embedded is None:
        return
    from balancer.daemon.member_process.upgrade_check import check_member  # other starts do not load the member's code

    records = [str(folder / runtime_dir.EARLIER_MEMBER) for folder in inherited or ()]
    check_member(config.coordination.embedded, predecessor.pid, records)


def _is_lenient(predecessor: Predecessor | None, inheritance: Inheritance, config: Config) -> bool:
    """A start serves all that it can. An upgrade is strict, because the running daemon may serve more."""
    if predecessor is not None or inheritance.replaced is not None:
        return predecessor is None
    with contextlib.suppress(PrivilegeError), as_user_of(config):  # the check of the files reports the error
        return can_serve(config)
    return False


def _open_admin(config: Config, patience: float, inheritance: Inheritance, *, ahead: bool) -> ListeningSockets:
    try:
        return ListeningSockets.open(as_listeners(config), patience=patience, inherited=inheritance.admin, ahead=ahead)
    except BindError as error:  # most files do not name this address, so their authors do not know it
        advice = 'this is the admin API; set another `admin.bind`, such as admin: {bind: "127.0.0.1:9902"}'
        if error.bind not in config.admin.binds:
            if ahead:  # monitoring must not keep the sites down
                log.warning(events.PART_MISSING, part=error.bind.text, problem=f"the metrics port is closed: {error}")
                return _open_admin(replace(config, metrics=None), patience, inheritance, ahead=ahead)
            advice = "this is the metrics port; set another `metrics.bind`"
        raise UnableError(f"{error}; {advice}", CANNOT_BIND) from error


async def _serve(new: Callable[[], Supervisor]) -> int:
    return await new().serve()


def _read(
    config_path: str, is_lenient: Callable[[Config], bool], replaced: Replaced | None, advice: str = _WITHOUT_COPY
) -> Loaded:
    """`advice` follows the errors of a shared configuration."""

    def check(loaded: Loaded) -> list[Problem]:
        return check_named_files(loaded, is_start=True, lenient=is_lenient(loaded.config))

    try:
        return _load(config_path, check, replaced)
    except (UnusableFileError, ConfigError) as error:
        is_shared = isinstance(error, ConfigError) and any(each.file.startswith(SCHEME) for each in error.problems)
        text = f"{error}\n{advice}" if is_shared else str(error)
        raise UnableError(text, BAD_CONFIGURATION, verbatim=True) from error


def _load(config_path: str, check: Callable[[Loaded], list[Problem]], replaced: Replaced | None) -> Loaded:
    """A crash is no reload: the file may be half edited, or a reload may have refused it."""

    def only_warn(loaded: Loaded) -> list[Problem]:
        return [replace(problem, warning=True) for problem in check(loaded)]

    if replaced is not None:
        try:
            return load_texts(replaced.texts, config_path, only_warn, load_again)
        except ConfigError as error:  # the installed version may be a stricter one
            sys.stderr.write(f"{error}\nbalancer: the configuration in use no longer loads, so the file is read\n")
    return read_config(config_path, check, _saved_texts, load_again)


def _saved_texts(config_path: str, runtime_dir: str | None, token_file: str | None) -> Mapping[str, bytes]:
    copies = saved_shared.load(state_folder.directories(config_path, runtime_dir), token_file)
    if copies.problem:
        sys.stderr.write(f"balancer: {copies.problem}; the shared configuration must come from the cluster\n")
    return copies.texts


def _predecessor_folders(inheritance: Inheritance) -> PredecessorFolders | None:
    if inheritance.folder is None:
        return None
    return PredecessorFolders(Path(inheritance.folder[0]), Path(inheritance.state))


def _runtime_folder(path: str, inheritance: Inheritance, pid: int) -> RuntimeDir:
    """Return the locked runtime folder. A successor that uses the same folder inherits the lock."""
    if inheritance.folder is not None:
        inherited, lock = inheritance.folder
        is_deleted = not os.path.exists(Path(inherited, runtime_dir.LOCK))  # as by a logout of the daemon's user
        if not is_deleted and os.path.realpath(inherited) == os.path.realpath(path):
            return RuntimeDir.inherit(Path(path), lock)
        os.close(lock)
    return RuntimeDir.take(Path(path), pid)
