"""The options with which commands name a daemon, and their requests to its admin address."""

import functools
import getpass
import os
import re
import shlex
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import click
import msgspec
from click.core import ParameterSource

from balancer.admin.authors import Author
from balancer.cli.generated_token import Lookup, look_up
from balancer.cli.local_daemons import Intent, LocalDaemons, NoDaemonError, WrittenToken
from balancer.errors import BalancerError
from balancer.text_encoding import EncodingError, decoded
from balancer.token_prefix import has_cluster_token
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.http_client import ExchangeError, HttpClientError, Response
lazy from balancer.cluster_token import TokenError, parse_token

REFUSED = click.ClickException.exit_code
NOT_REACHED = 2
_MAY_APPLY = "but the balancer may still carry out this command; `balancer status` shows the result"
_WHEN_FOUND = (
    "The token of a local daemon is found if this account may read its file, and if --admin is left out or has the "
    "first address of `admin.bind`"
)
_TIMEOUT = 10.0
_DAEMON_OPTIONS = {"url": "--admin", "token_file": "--token-file"}
# A whole command that changes a daemon, in backticks. Without its arguments, `balancer drain` is only a name.
_ADVISED_CHANGE = re.compile(
    r"`(balancer (?:reload\b|(?:deploy|drain|undrain|weight|block|maintenance|config push) )[^`]*)`"
)


class RefusedError(BalancerError):
    """The daemon answered, but refused the request. `code` is that of the API's error, if known."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class OutOfReachExit(click.ClickException):
    """The command needs the cluster, which the daemon does not reach."""


class _NotReachedError(click.ClickException):
    exit_code = NOT_REACHED


class _Error(msgspec.Struct):
    message: str
    code: str = ""


class _ErrorBody(msgspec.Struct):
    error: _Error


class Changed(msgspec.Struct):
    everywhere: bool = msgspec.field(default=False, name="cluster")
    notes: list[str] = []


class RunningDaemon:
    """The daemon with the admin address `url`. Raises NoDaemonError if this is not a valid address.

    With `local`, it looks for the token: a generated one for each request, and a written one if the daemon asks for it.
    """

    def __init__(self, url: str, token: str | None = None, local: LocalDaemons | None = None) -> None:
        self.url = _normal(url)
        self.token = token
        self._local = local
        self._written: WrittenToken | None = None
        self._obstacle = ""  # why the last request had no generated token

    def ask(
        self,
        path: str,
        method: str = "GET",
        change: object = None,
        *,
        good: Collection[int] = (200, 201),
        timeout: float = _TIMEOUT,
        message: str = "",
    ) -> Response:
        """Send one request and return the answer. `change` is the body of the request, and is sent as JSON. Raises
        NoDaemonError if the daemon does not answer, and RefusedError if the status of the answer is not in `good`.

        `timeout` is the limit for the whole exchange, in seconds. A change carries its author, and `message`.
        """
        body = b"" if change is None else msgspec.json.encode(change)
        headers = [] if method == "GET" else Author(_user_at_host(), message).headers()
        try:
            answer = self._exchange(method, path, body, headers, timeout)
            if answer.status == 401 and self._find_token():
                answer = self._exchange(method, path, body, headers, timeout)
        except HttpClientError as error:
            if method != "GET" and isinstance(error, ExchangeError) and error.sent:
                raise NoDaemonError(f"{error}, {_MAY_APPLY}") from None
            raise NoDaemonError(f"{error}; is the daemon running, and is this its admin address?") from None
        except KeyboardInterrupt:
            if method == "GET":
                raise
            raise RefusedError(f"interrupted, {_MAY_APPLY}") from None
        if answer.status not in good:
            raise self._token_refusal() if answer.status == 401 else _refusal(self.url, answer)
        return answer

    def local_token(self) -> str:
        """Return the token that this account can find. Raises the exceptions of `ask`."""
        answer = self.ask("/api/v1/status", good=(200, 401))  # only a daemon with a written token refuses this
        if answer.status == 401 and not self._obstacle:
            raise RefusedError(f"{self.url} has its token in `admin.token_file`. {_WHEN_FOUND}")
        self._find_token()  # that of a cluster token works at all balancers
        if self._written is not None:
            return self._written.newer or self._written.value
        try:
            with closing(Connection(self.url, _TIMEOUT)) as connection:
                lookup = look_up(connection)
        except HttpClientError as error:
            raise NoDaemonError(str(error)) from None
        if lookup.token is None:
            raise self._token_refusal() if lookup.obstacle else RefusedError(f"{self.url} has no token")
        return lookup.token

    def _token_refusal(self) -> RefusedError:
        if self._obstacle:
            return RefusedError(f"{self.url} requires a token. {self._obstacle}")
        if self.token is not None:
            return RefusedError(f"{self.url} refused the token; check that --token-file names the file of this daemon")
        return RefusedError(f"{self.url} requires a token; add --token-file FILE. {_WHEN_FOUND}")

    def _find_token(self) -> bool:
        """Return whether there is a new written token. It can be rotated during a long command."""
        refused = self._written
        if self._local is not None:
            self._written = self._local.token_for(self.url)
        return self._written not in (None, refused)

    def decoded[T](self, answer: Response, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except msgspec.DecodeError, UnicodeDecodeError:
            raise RefusedError(f"{self.url} answers, but it is not a balancer of this version") from None

    def change_backend(
        self,
        pool: str,
        backend: str,
        change: Mapping[str, object],
        *,
        everywhere: bool | None = None,
        message: str = "",
    ) -> Changed:
        """Raises the exceptions of `ask`."""
        body = change if everywhere is None else {**change, "cluster": everywhere}
        answer = self.ask(backend_path(pool, backend), "PATCH", body, message=message)
        try:
            changed = msgspec.json.decode(answer.body, type=Changed)
        # The answer cannot be read, but the change was made, so this is no error.
        except msgspec.DecodeError, UnicodeDecodeError:
            changed = Changed()
        return Changed(everywhere or changed.everywhere, changed.notes)

    def _exchange(
        self, method: str, path: str, body: bytes, headers: list[tuple[str, str]], timeout: float
    ) -> Response:
        with closing(Connection(self.url, timeout)) as connection:
            token = self.token
            if self._written is not None and self._written.may_go_to(connection):
                token = self._written.value
            elif self._local is not None:
                lookup = self._look_up(connection)
                if lookup.answer is not None and lookup.answer.status == 503:
                    return lookup.answer  # no supervisor runs, or it has too many connections
                token = lookup.token
            if connection.is_reusable:
                authorization = [("authorization", f"Bearer {token}")] if token else []
                return connection.ask(method, path, body, headers + authorization)
        # The server has closed the connection. If it was a daemon that steps down, its successor needs a new proof.
        if token is not None:
            return self._exchange(method, path, body, headers, timeout)
        with closing(Connection(self.url, timeout)) as connection:
            return connection.ask(method, path, body, headers)

    def _look_up(self, connection: Connection) -> Lookup:
        try:
            lookup = look_up(connection)
        except ExchangeError as error:
            error.sent = False  # the command itself was not
            raise
        self._obstacle = lookup.obstacle
        return lookup


def _user_at_host() -> str:
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except OSError:  # a container's uid need not have a name
        user = str(os.getuid())
    return f"{user}@{socket.gethostname().partition('.')[0]}"


def backend_path(pool: str, backend: str) -> str:
    names = (quote(name, safe="", errors="surrogateescape") for name in (pool, backend))
    return "/api/v1/pools/{}/backends/{}".format(*names)


def daemon_options() -> list[str]:
    """Return the options with which another command reaches the same daemon as the running command."""
    settings = click.get_current_context().params
    given = {option: settings.get(name) for name, option in _DAEMON_OPTIONS.items()}
    return [word for option, value in given.items() if value for word in (option, str(value))]


def for_same_daemon(text: str) -> str:
    """Add the options that the user has typed to the commands that `text` advises, so they change no other daemon."""
    context = click.get_current_context(silent=True)
    if context is None or ParameterSource.COMMANDLINE not in map(context.get_parameter_source, _DAEMON_OPTIONS):
        return text
    options = shlex.join(daemon_options())
    return _ADVISED_CHANGE.sub(lambda found: found[0] if options in found[1] else f"`{found[1]} {options}`", text)


def print_notes(notes: Iterable[str]) -> None:
    for note in notes:
        click.echo(f"note: {for_same_daemon(note)}", err=True)


token_option = click.option(
    "--token-file",
    type=click.Path(dir_okay=False, path_type=Path),
    envvar="BALANCER_ADMIN_TOKEN_FILE",
    help="File with the admin token. Default: the local daemon's own file, if you may read it.",
)


def admin_option(parameter: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the option --admin. The command gets its value as `parameter`."""
    return click.option(
        "--admin",
        parameter,
        metavar="URL",
        envvar="BALANCER_ADMIN",
        help="Admin address: http://HOST:PORT or unix:/PATH. Default: $BALANCER_ADMIN, else the local daemon.",
    )


def with_daemon(function: Callable[..., None], *, intent: Intent = "change") -> Callable[..., None]:
    """Add the options for the address of the daemon to a command, and pass the daemon to the command as its first
    argument. Errors are handled as in `daemon_at`.
    """

    @admin_option("url")
    @token_option
    @functools.wraps(function)
    def found(url: str | None, token_file: Path | None, **rest: Any) -> None:
        with daemon_at(url, token_file, intent=intent) as daemon:
            function(daemon, **rest)

    return found


def with_daemon_to_read(function: Callable[..., None]) -> Callable[..., None]:
    """Like `with_daemon`, for a command that changes nothing. It takes the only daemon even if there is doubt."""
    return with_daemon(function, intent="read")


@contextmanager
def daemon_at(
    admin: str | None, token_file: Path | None, *, intent: Intent = "read", instead: str = ""
) -> Iterator[RunningDaemon]:
    """Yield the daemon at the address `admin`, or else the local daemon.

    Errors are printed as messages. The exit status is 1 if the daemon refused the request, and 2 if the daemon was not
    reached. `instead` is further advice for the second case.
    """
    local = LocalDaemons.of_this_account()
    try:
        url = admin or local.choose(intent)
        print_notes(local.notes)
        yield RunningDaemon(url, _token_of(token_file), None if token_file else local)
    except NoDaemonError as error:
        raise _NotReachedError(f"{error}\nOr {instead}." if instead else str(error)) from None
    except RefusedError as error:
        kind = OutOfReachExit if error.code == "out_of_reach" else click.ClickException
        raise kind(for_same_daemon(str(error))) from None


def _token_of(file: Path | None) -> str | None:
    if file is None:
        return None
    try:
        content = file.read_bytes()
        text = decoded(content).strip()
        return parse_token(content, str(file)).admin_tokens[-1] if has_cluster_token(text) else text
    except (OSError, EncodingError, TokenError) as error:
        raise NoDaemonError(f"cannot read the token file {file}: {error}") from None


def _normal(url: str) -> str:
    """Return `url` as the client accepts it. HOST:PORT is allowed, because `admin.bind` has this form."""
    text = url.strip()
    if text.startswith("unix:"):
        return text
    whole = text if "://" in text else f"http://{text}"
    try:
        parts = urlsplit(whole)
        usable = parts.scheme == "http" and parts.hostname and parts.path in ("", "/") and not parts.query
        usable = usable and (parts.port is None or parts.port > 0)
    except ValueError:
        usable = False
    if not usable or not whole.isascii() or not whole.isprintable() or " " in whole:
        raise NoDaemonError(f"{url!r} is not an admin address; write http://HOST:PORT or unix:/PATH")
    return whole.removesuffix("/")


def _refusal(url: str, answer: Response) -> RefusedError:
    try:
        error = msgspec.json.decode(answer.body, type=_ErrorBody).error
    except msgspec.DecodeError, UnicodeDecodeError:
        return RefusedError(f"{url} answers {answer.status}: {answer.body[:300].decode('utf-8', 'replace').strip()}")
    return RefusedError(error.message, error.code)
