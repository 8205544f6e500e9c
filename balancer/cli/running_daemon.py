"""The requests of a command to the admin address of a daemon.

Of several addresses, a command uses the first whose balancer can serve it. It stays there after its first change,
because what follows depends on that balancer's state.

Invariant: a change that may have arrived is never sent to another balancer here, and nothing confidential leaves this
machine without TLS, unless the user allows it.
"""

import functools
import getpass
import os
import re
import shlex
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click
import msgspec
from click.core import ParameterSource

from balancer.admin.authors import Author
from balancer.cli.admin_access import Access, admin_option, token_option, typed_options
from balancer.cli.local_daemons import Intent, LocalDaemons, NoDaemonError
from balancer.cli.local_tokens import Found, LocalTokens
from balancer.cli.plaintext import IN_PLAIN_TEXT
from balancer.cli.terminal import printable
from balancer.errors import BalancerError
from balancer.transport.api.blocking_client import Connection, TlsError
from balancer.transport.api.http_client import ExchangeError, HttpClientError, Response
lazy from balancer.admin.changes import STOPPING

REFUSED = click.ClickException.exit_code
NOT_REACHED = 2
_MAY_APPLY = "but the balancer may still carry out this command; `balancer status` shows the result"
_FOR_TLS = (
    "TLS needs a cluster token at the balancer, and files that `balancer cluster credentials` has made since its last "
    "rotation. `admin.hosts` adds names to the balancer's certificate"
)
_PROCESS_PATH = "/api/v1/process"
_ATTEMPTS = 5  # enough for each token of a local daemon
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


class _UnavailableError(BalancerError):
    """This balancer has done nothing, and another one may do better."""

    def __init__(self, error: NoDaemonError | RefusedError) -> None:
        super().__init__(str(error))
        self.error = error


class RunningDaemon:
    """The daemon at one of the `addresses` of --admin. Raises NoDaemonError if they are not valid.

    With `local`, a daemon of this machine gets the token from its own files, unless `access` has a credential.
    """

    def __init__(self, addresses: str, access: Access | None = None, local: LocalDaemons | None = None) -> None:
        self.access = access or Access()
        self.urls = self.access.urls_in(addresses)
        self.url = self.urls[0]  # the one in use
        self._stays = False
        self._local = {} if local is None else {url: LocalTokens(local) for url in self.urls}
        self._found = Found()  # for the last request

    def stay(self) -> None:
        """Use no other balancer from now on."""
        self._stays = True

    def note_only_here(self) -> None:
        """Call this after a change that affects one balancer alone."""
        if len(self.urls) > 1:
            print_notes([f"this concerns only the balancer at {self.url}; name another one with --admin"])

    def fail_over(self, path: str) -> Response:
        """Move to the next balancer that answers a GET of `path`, even after a change. Raises as `ask` does."""
        before, stays = self.url, self._stays
        self.url, self._stays = self._in_turn()[1 % len(self.urls)], False
        try:
            return self.ask(path)
        except BalancerError:
            self.url = before
            raise
        finally:
            self._stays = stays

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
        failures: list[_UnavailableError] = []
        first = self.url
        for url in [first] if self._stays else self._in_turn():
            self.url = url
            try:
                answer = self._ask_here(method, path, body, headers, timeout, good=good)
            except _UnavailableError as failure:
                failures.append(failure)
                continue
            if failures:
                print_notes([printable(f"using {url}, because {'; '.join(map(str, failures))}")])
            self._stays |= method != "GET"
            return answer
        self.url = first
        raise _combined(failures)

    def _in_turn(self) -> list[str]:
        place = self.urls.index(self.url)
        return self.urls[place:] + self.urls[:place]

    def _ask_here(
        self,
        method: str,
        path: str,
        body: bytes,
        headers: list[tuple[str, str]],
        timeout: float,
        *,
        good: Collection[int],
    ) -> Response:
        try:
            answer = self._exchange(method, path, body, headers, timeout)
        except TlsError as error:
            raise _UnavailableError(NoDaemonError(str(error))) from error
        except HttpClientError as error:
            if method != "GET" and isinstance(error, ExchangeError) and error.sent:
                raise NoDaemonError(f"{error}, {_MAY_APPLY}") from None
            raise _UnavailableError(NoDaemonError(str(error))) from None
        except KeyboardInterrupt:
            if method == "GET":
                raise
            raise RefusedError(f"interrupted, {_MAY_APPLY}") from None
        if answer.status in good:
            return answer
        refusal = self._token_refusal() if answer.status == 401 else _refusal(self.url, answer)
        if answer.status == 503 or str(refusal) == STOPPING:
            if len(self.urls) > 1:
                refusal = RefusedError(f"{self.url}: {refusal}", refusal.code)
            raise _UnavailableError(refusal)
        raise refusal

    def local_token(self) -> str:
        """Return the best token that this account can find. Raises the exceptions of `ask`."""
        for _ in range(2):  # the first request makes the daemon replace a deleted token
            self.ask(_PROCESS_PATH, good=(200, 403))
            if self._found.tokens:
                return self._found.tokens[0]
        raise self._token_refusal()

    def _token_refusal(self) -> RefusedError:
        if self.access.token is not None:
            return RefusedError(f"{self.url} refused the token; check that --token-file names the file of this daemon")
        return RefusedError(f"{self.url} requires a token. {self._found.advice}")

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
        """A local daemon gets its tokens in turn. It may not have read a new one yet, or may just have made one."""
        local, tried = self._local.get(self.url), set[str | None]()
        answer = None
        for _ in range(_ATTEMPTS):
            with closing(self._connect(timeout)) as connection:
                untried = [token for token in self._tokens_for(connection) if token not in tried]
                if answer is not None and not untried:
                    break
                token = untried[0]
                if token is not None or body:
                    self._require_privacy(connection)
                authorization = [] if token is None else [("authorization", f"Bearer {token}")]
                answer = connection.ask(method, path, body, headers + authorization)
            if answer.status != 401 or local is None or self.access.token is not None:
                break
            tried.add(token)
            local.forget_daemon()
        assert answer is not None, "the first attempt sends the request"
        return answer

    def _connect(self, timeout: float) -> Connection:
        if not self.url.startswith("https:"):
            return Connection(self.url, timeout)
        tls = self.access.tls
        return Connection(self.url, timeout, tls.context(), tls.server_name)

    def _tokens_for(self, connection: Connection) -> Sequence[str | None]:
        """None stands for a request without a token."""
        local = self._local.get(self.url)
        if self.access.token is not None or local is None or (connection.is_encrypted and self.access.has_certificate):
            return [self.access.token]
        self._found = local.find(connection)
        return self._found.tokens or [None]

    def _require_privacy(self, connection: Connection) -> None:
        """At another address of this machine than loopback, a relay could pass the request on."""
        if connection.is_encrypted or connection.is_loopback or self.access.allows_plaintext:
            return
        local = self._local.get(self.url)
        if local is None or local.daemon_at(connection) is None:
            raise RefusedError(IN_PLAIN_TEXT.format(what="a token or a secret", url=self.url))


def _combined(failures: Sequence[_UnavailableError]) -> NoDaemonError | RefusedError:
    """The refusal of a balancer that has answered decides the exit status."""
    text = "\n".join(map(str, failures))
    for failure in failures:
        if isinstance(failure.error, RefusedError):
            return RefusedError(text, failure.error.code)
    if any(isinstance(failure.__cause__, TlsError) for failure in failures):
        return NoDaemonError(f"{text.removesuffix('.')}. {_FOR_TLS}")
    return NoDaemonError(f"{text}; is the daemon running, and is this its admin address?")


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
    context = click.get_current_context()
    given = {option: context.params.get(name) for name, option in _DAEMON_OPTIONS.items()}
    return [word for option, value in given.items() if value for word in (option, str(value))] + typed_options(context)


def for_same_daemon(text: str) -> str:
    """Add the options that the user has typed to the commands that `text` advises, so they change no other daemon."""
    context = click.get_current_context(silent=True)
    typed = (*_DAEMON_OPTIONS, "ca", "cert", "key", "plaintext")
    if context is None or ParameterSource.COMMANDLINE not in map(context.get_parameter_source, typed):
        return text
    options = shlex.join(daemon_options())
    return _ADVISED_CHANGE.sub(lambda found: found[0] if options in found[1] else f"`{found[1]} {options}`", text)


def print_notes(notes: Iterable[str]) -> None:
    for note in notes:
        click.echo(f"note: {for_same_daemon(note)}", err=True)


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
        yield RunningDaemon(url, Access.of_command(token_file), local)
    except NoDaemonError as error:
        raise _NotReachedError(f"{error}\nOr {instead}." if instead else str(error)) from None
    except RefusedError as error:
        kind = OutOfReachExit if error.code == "out_of_reach" else click.ClickException
        raise kind(for_same_daemon(str(error))) from None


def _refusal(url: str, answer: Response) -> RefusedError:
    try:
        error = msgspec.json.decode(answer.body, type=_ErrorBody).error
    except msgspec.DecodeError, UnicodeDecodeError:
        return RefusedError(f"{url} answers {answer.status}: {answer.body[:300].decode('utf-8', 'replace').strip()}")
    return RefusedError(error.message, error.code)
