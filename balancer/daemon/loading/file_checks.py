"""Checks the files that a configuration needs: whether they exist, can be read, and have the expected content."""

import os
import pathlib
import shlex
import stat
from collections.abc import Collection, Iterator
from contextlib import nullcontext
from functools import partial
from typing import Final

from balancer.clock import wall
from balancer.config import model
from balancer.config.hints.file_names import is_file_name
from balancer.config.load import Loaded
from balancer.config.model.config import RootPaths
from balancer.config.model.effective_access_log import NO_FILES, log_places
from balancer.config.reading.source import Path
from balancer.credentials.cluster_token import TokenError, read_token
from balancer.daemon.loading.acme_checks import check_acme_files
from balancer.daemon.loading.folder_checks import check_folders
from balancer.daemon.loading.function_checks import check_function_files
from balancer.daemon.loading.login_files import check_login_files
from balancer.daemon.loading.network_files import check_network_files
from balancer.daemon.loading.page_checks import check_pages
from balancer.daemon.loading.password_files import check_passwords
from balancer.daemon.loading.path_origins import as_user_of
from balancer.daemon.loading.tls_checks import (
    Finding,
    check_cluster_tls,
    check_report_tls,
    check_site_tls,
    unreadable_because,
)
from balancer.daemon.notify.webhook_file import check_webhook
from balancer.daemon.privileges.privileges import PrivilegeError, as_starter_at
from balancer.daemon.privileges.root_paths import in_use, rights_to_read, why_closed
from balancer.daemon.secret_files import open_named
from balancer.daemon.sources.kubernetes.credentials import CredentialsError, of_kubeconfig
from balancer.daemon.workers import access_log_file
from balancer.disk.text_encoding import EncodingError, as_utf8, decoded
from balancer.errors import Problem
from balancer.protocols.http2 import session as http2
from balancer.proxy.upstream import buffer_directory
from balancer.telemetry.log_probe import probe
from balancer.transport.quic import libraries

_PATH_MAX: Final = 4096  # bytes, the limit of Linux
_FIRST_ERROR: Final = 400


def check_named_files(
    loaded: Loaded, *, is_start: bool = False, lenient: bool = False, folders_in_use: Collection[str] = ()
) -> list[Problem]:
    """Return one problem for each unusable file or folder. This covers certificates, keys, authorities, error pages,
    password files, tokens and log files. If the library for HTTP/2 is missing, also return a warning for a listener
    that offers HTTP/2, and an error for each pool that needs it.

    With `is_start`, a broken function is only a warning, because it must not keep the other routes down. With
    `lenient`, so is each problem that costs only its own part, and opens no guard.

    Root opens the files as the daemon will: with the rights of `user`, and with `root_paths`.
    """
    try:
        with as_user_of(loaded.config):
            return _check(loaded, folders_in_use, is_start=is_start, lenient=lenient)
    except PrivilegeError as error:
        return [loaded.source.problem(*place_and_text(error))]


def _check(loaded: Loaded, folders_in_use: Collection[str], *, is_start: bool, lenient: bool) -> list[Problem]:
    findings = [
        (path, message, warning or (lenient and _is_dispensable(path))) for path, message, warning in _findings(loaded)
    ]
    of_parts = _of_single_parts(loaded, folders_in_use)
    findings += [(path, message, warning or lenient) for path, message, warning in of_parts]
    findings += [(path, message, warning or is_start) for path, message, warning in check_function_files(loaded)]
    return [loaded.source.problem(path, message, warning=warning) for path, message, warning in findings]


def _is_dispensable(place: Path) -> bool:
    """Whether a start can do without this file of the cluster, of an identity provider or of certificate orders."""
    if place[-1] == "shared_secret_file":  # a short one would expose the keys
        return False
    is_for_orders = place[0] == "listeners" and place[2:4] == ("tls", "acme")
    return is_for_orders or place[0] == "coordination" or place[-1] == "ca"


def place_and_text(error: PrivilegeError) -> tuple[Path, str]:
    """Return the key that an error of the account is about, and its message without that key."""
    key = "group" if str(error).startswith("group: ") else "user"
    return (key,), str(error).removeprefix(f"{key}: ").removeprefix("user ")


def _findings(loaded: Loaded) -> Iterator[Finding]:
    config = loaded.config
    offers = next((listener.name for listener in config.listeners if listener.http2 is not None), None)
    if http2.MISSING and offers is not None:
        yield ("listeners", offers, "http2"), f"clients can only use HTTP/1.1, because {http2.MISSING}", True
    for listener in config.listeners:
        if listener.http3 is not None and (why := libraries.missing()):
            yield ("listeners", listener.name, "http3"), f"clients cannot use HTTP/3: {why}", True
    yield from _http2_to_backends(config)
    yield from check_cluster_tls(config, wall())
    yield from check_passwords(loaded)
    yield from check_network_files(loaded)
    yield from check_login_files(loaded)
    yield from check_acme_files(config, wall())
    yield from _tokens(config.admin)
    yield from _cluster_token(config.coordination, config.admin)
    yield from _kubeconfigs(config)
    for pool in config.pools:
        if pool.sticky is not None and pool.sticky.secret_file is not None:
            yield from _word(("pools", pool.name, "sticky", "secret_file"), pool.sticky.secret_file, "secret")
    embedded = config.coordination.embedded if config.coordination is not None else None
    if embedded is not None and embedded.peer_secret_file is not None:
        unfit = unreadable_because(embedded.peer_secret_file) or _no_secret(embedded.peer_secret_file)
        if unfit:
            yield ("coordination", "embedded", "peer_secret_file"), unfit, False
    etcd = config.coordination.etcd if config.coordination is not None else None
    if etcd is not None and etcd.password_file is not None:
        yield from _word(("coordination", "etcd", "password_file"), etcd.password_file, "password")
    yield from _bodies(loaded)
    if config.may_buffer and (unusable := buffer_directory.folder_problem()):
        cause = f"{buffer_directory.folder()} {unusable}"
        effect = "bodies cannot be buffered, and large uploads without a length can fail"
        yield ("buffer_space",), f"{cause}, so {effect}; set TMPDIR to another directory", True


def _of_single_parts(loaded: Loaded, folders_in_use: Collection[str]) -> Iterator[Finding]:
    yield from check_site_tls(loaded.config, wall())
    yield from check_report_tls(loaded.config, wall())
    yield from ((("notify", "url_file"), problem, False) for problem in check_webhook(loaded.config))
    yield from check_pages(loaded)
    yield from check_folders(loaded, folders_in_use)
    for path, place in log_places(loaded.config).items():
        impossible = "" if path in NO_FILES else probe(path, partial(_no_log_file, loaded.config.root_paths))
        if impossible:
            yield log_key(place, loaded), impossible, False


def _kubeconfigs(config: model.Config) -> Iterator[Finding]:
    first_pools: dict[tuple[str, str | None], str] = {}
    for pool in config.pools:
        if pool.backends_from and (source := pool.backends_from.kubernetes) and source.kubeconfig:
            first_pools.setdefault((source.kubeconfig, source.context), pool.name)
    for (path, context), name in first_pools.items():
        try:
            with rights_to_read(path):
                of_kubeconfig(pathlib.Path(path), context)
        except CredentialsError as error:
            yield ("pools", name, "backends_from", "kubernetes", "kubeconfig"), str(error), False


def _http2_to_backends(config: model.Config) -> Iterator[Finding]:
    places = [("pools", pool.name, *pool.http2_key) for pool in config.pools if pool.http2_key]
    if not places:
        return
    # This import loads an extension that most supervisors never need.
    from balancer.protocols.http2.client_session import MISSING

    remedy = "if the daemon is running, also run `balancer upgrade`"
    for place in places if MISSING else ():
        yield place, f"HTTP/2 to backends is not available, because {MISSING}; {remedy}", False


def _bodies(loaded: Loaded) -> Iterator[Finding]:
    """Warn if the body of a fixed answer is the path of a file. Clients would get that path instead of the file."""
    base = os.path.dirname(os.path.abspath(loaded.source.files[0]))
    for route in loaded.config.routes:
        action = route.action
        if not isinstance(action, model.RespondAction):
            continue
        text = action.body.strip()
        exists = "/" in text and len(text) < _PATH_MAX and os.path.isfile(os.path.join(base, text))
        if not exists and not is_file_name(text):
            continue
        folder, name = os.path.split(text.removeprefix("file:").removeprefix("//"))
        instead = (
            f"remove `body`, and add error_pages: {os.path.join(folder, name)} to the route"
            if action.status >= _FIRST_ERROR
            else f"replace `respond` by files: {{root: {folder or 'FOLDER'}, fallback_file: /{name}}}"
        )
        place = (*loaded.routes[route.name], "respond", "body")
        yield place, f"clients get the text {text}, and not the content of this file; to send the file, {instead}", True


def log_key(place: tuple[str, ...], loaded: Loaded) -> Path:
    """Return the path of the configuration key that names an access log. `place` is as in `log_places`."""
    if place[0] == "log":
        return "log", "access", "path"
    if place[0] == "routes":
        return (*loaded.routes[place[1]], "access_log", "path")
    return (*place, "access_log", "path")


def _tokens(admin: model.Admin) -> Iterator[Finding]:
    named = {"token_file": admin.token_file, "read_token_file": admin.read_token_file}
    files = {key: path for key, path in named.items() if path is not None}
    findings = [finding for key, path in files.items() for finding in _word(("admin", key), path, "token")]
    yield from findings
    if not findings and admin.token_file is not None:
        yield from _open_to_user(("admin", "token_file"), admin.token_file)
    if not findings and len({decoded(_first_bytes(path)).strip() for path in files.values()}) < len(files):
        same = f"{admin.read_token_file} has the token of token_file, which allows changes; write another one into it"
        yield ("admin", "read_token_file"), same, False


def _cluster_token(coordination: model.Coordination | None, admin: model.Admin) -> Iterator[Finding]:
    if coordination is None or coordination.token_file is None:
        return
    file = coordination.token_file
    own_place = ("coordination", "embedded" if coordination.embedded else "etcd", "token_file")
    try:
        with rights_to_read(file):
            tokens = read_token(file).tokens
            is_exposed = _is_exposed(file)
    except TokenError as error:
        is_closed = isinstance(error.__context__, PermissionError) and os.getresuid()[2] != os.geteuid()
        yield own_place, f"{file} cannot be read: {why_closed(file)}" if is_closed else str(error), False
        return
    if is_exposed:
        danger = f"every account of this machine can read {file}, and so control the cluster"
        yield own_place, f"{danger}; {shlex.join(['chmod', '600', file])}, and consider a rotation", True
    else:
        yield from _open_to_user(own_place, file)
    etcd = coordination.etcd
    sent: dict[Path, str | None] = {
        ("admin", "token_file"): admin.token_file,
        ("admin", "read_token_file"): admin.read_token_file,
        ("coordination", "etcd", "password_file"): None if etcd is None else etcd.password_file,
    }
    for place, path in sent.items():
        if path is None or unreadable_because(path):  # `_word` reports the latter
            continue
        content = as_utf8(_first_bytes(path))
        if any(token.encode() in content for token in tokens):
            danger = f"{path} has the cluster token, which clients would send without encryption"
            yield place, f"{danger}; remove this key, or give it a secret of its own", False


def _open_to_user(place: Path, path: str) -> Iterator[Finding]:
    user = in_use().user
    if user is not None and os.access(path, os.R_OK):
        danger = f"user {user} handles traffic, and can read {path}, which gives control"
        yield place, f"{danger}; give the file to root, with mode 600", True


def _is_exposed(path: str) -> bool:
    """The group may read. So may others on a read-only mount: Kubernetes and Docker give that mode to each secret."""
    file = pathlib.Path(path).resolve()
    is_reachable = all(directory.stat().st_mode & stat.S_IXOTH for directory in file.parents)
    return is_reachable and bool(file.stat().st_mode & stat.S_IROTH) and not os.statvfs(file).f_flag & os.ST_RDONLY


def _word(place: Path, path: str, what: str) -> Iterator[Finding]:
    unreadable = unreadable_because(path)
    if unreadable:
        yield place, unreadable, False
        return
    found = _first_bytes(path)
    if not as_utf8(found).strip():
        yield place, f"{path} is empty; write the {what} into it", False
    elif not found.strip(b"\0\r\n"):
        yield place, f"{path} is damaged: it has only zero bytes; write the {what} into it again", False
    elif what != "secret":  # a secret may have any bytes
        try:
            decoded(found)
        except EncodingError as error:
            yield place, f"{path}:{error.line}:{error.column}: {error}", False


def _no_secret(path: str) -> str:
    """Return why the file at `path` is not a valid secret for cluster members, or "" if it is valid."""
    # This import is slow, because it loads much of the cluster's code. So it is done only if the configuration has a
    # cluster.
    from balancer.cluster.peers.hello import check_secret

    try:
        check_secret(_first_bytes(path))
    except ValueError as error:
        return f"{path}: {error}"
    return ""


def _no_log_file(root_paths: RootPaths, path: str) -> str:
    """Return why `path` cannot be a log file, or "". Permissions count only if root will not help the user."""
    folder = os.path.dirname(path)
    is_own = path in root_paths.to_create
    with as_starter_at(path) if is_own else nullcontext():
        if not os.path.isdir(folder):
            return f"there is no folder {folder}; make it, or write stdout or the path of another file"
        if os.path.isdir(path):
            return f"{path} is a folder; give the path of a file in it"
    return "" if is_own or root_paths.user is None else access_log_file.problem(path, by_root=False)


def _first_bytes(path: str) -> bytes:
    with open_named(path) as file:
        return file.read(4096)
