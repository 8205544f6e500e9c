"""Lets commands find the admin address of the running daemon, and send requests to that address."""

import asyncio
import functools
import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, urlsplit

import click
import msgspec

from balancer.client.http import Server
from balancer.daemon.privileges.runtime_dir import ADMIN_URL, LOCK, SYSTEM, is_guarded, temporary_folder
from balancer.errors import BalancerError
from balancer.text_encoding import EncodingError, decoded
from balancer.transport.api.http_client import HttpClientError, Response

REFUSED = click.ClickException.exit_code
NOT_REACHED = 2
_TIMEOUT = 10.0
_LINE_MAX = 4096  # the maximum number of bytes to read from an address file; no address is that long

T = TypeVar("T")


class NoDaemonError(BalancerError):
    """No daemon was found or reached, or more than one was found."""


class RefusedError(BalancerError):
    """The daemon answered, but refused the request. `code` is that of the API's error, if known."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class _NotReachedError(click.ClickException):
    exit_code = NOT_REACHED


class _Error(msgspec.Struct):
    message: str
    code: str = ""


class _ErrorBody(msgspec.Struct):
    error: _Error


class _Changed(msgspec.Struct):
    notes: list[str] = []


class RunningDaemon:
    """The daemon with the admin address `url`. Raises NoDaemonError if this is not a valid address."""

    def __init__(self, url: str, token: str | None = None) -> None:
        self.url = _normal(url)
        self.token = token

    def ask(
        self,
        path: str,
        method: str = "GET",
        change: object = None,
        *,
        good: Collection[int] = (200, 201),
        timeout: float = _TIMEOUT,
    ) -> Response:
        """Send one request and return the answer. `change` is the body of the request, and is sent as JSON. Raises
        NoDaemonError if the daemon does not answer, and RefusedError if the status of the answer is not in `good`.

        `timeout` is the limit for the whole exchange, in seconds.
        """
        body = b"" if change is None else msgspec.json.encode(change)
        try:
            answer = asyncio.run(self._exchange(method, path, body, timeout))
        except HttpClientError as error:
            raise NoDaemonError(f"{error}; is the daemon running, and is this its admin address?") from None
        except KeyboardInterrupt:
            if method == "GET":
                raise
            raise RefusedError(
                "interrupted, but the balancer may still carry out this command; `balancer status` shows the result"
            ) from None
        if answer.status == 401 and self.token is not None:
            raise RefusedError(f"{self.url} refused the token; check that --token-file names the file of this daemon")
        if answer.status == 401:
            raise RefusedError(f"{self.url} requires a token; add --token-file FILE")
        if answer.status not in good:
            raise _refusal(self.url, answer)
        return answer

    def decoded(self, answer: Response, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise RefusedError(f"{self.url} answers, but it is not a balancer of this version") from None

    def change_backend(
        self, pool: str, backend: str, change: Mapping[str, object], *, everywhere: bool = False
    ) -> list[str]:
        """Change a backend, and return notes for the user. Raises the exceptions of `ask`."""
        answer = self.ask(backend_path(pool, backend), "PATCH", {**change, "cluster": True} if everywhere else change)
        try:
            return msgspec.json.decode(answer.body, type=_Changed).notes
        # The answer cannot be read, but the change was made, so this is no error.
        except (msgspec.DecodeError, UnicodeDecodeError):
            return []

    async def _exchange(self, method: str, path: str, body: bytes, timeout: float) -> Response:
        headers = (("authorization", f"Bearer {self.token}"),) if self.token else ()
        server = Server(self.url)
        try:
            return await server.exchange(path, body, timeout=timeout, method=method, headers=headers)
        finally:
            server.close()


def backend_path(pool: str, backend: str) -> str:
    names = (quote(name, safe="", errors="surrogateescape") for name in (pool, backend))
    return "/api/v1/pools/{}/backends/{}".format(*names)


def daemon_options() -> list[str]:
    """Return the options with which another command reaches the same daemon as the running command."""
    settings = click.get_current_context().params
    given = {"--admin": settings.get("url"), "--token-file": settings.get("token_file")}
    return [word for option, value in given.items() if value for word in (option, str(value))]


def print_notes(notes: Iterable[str]) -> None:
    for note in notes:
        click.echo(f"note: {note}", err=True)


everywhere_option = click.option(
    "--cluster",
    "everywhere",
    is_flag=True,
    help="Change it at all balancers of the cluster, including those that start later.",
)


token_option = click.option(
    "--token-file",
    type=click.Path(dir_okay=False, path_type=Path),
    envvar="BALANCER_ADMIN_TOKEN_FILE",
    help="File with the admin token, if the daemon requires one.",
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


def with_daemon(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options for the address of the daemon to a command, and pass the daemon to the command as its first
    argument. Errors are handled as in `daemon_at`.
    """

    @admin_option("url")
    @token_option
    @functools.wraps(function)
    def found(url: str | None, token_file: Path | None, **rest: Any) -> None:
        with daemon_at(url, token_file) as daemon:
            function(daemon, **rest)

    return found


@contextmanager
def daemon_at(admin: str | None, token_file: Path | None, *, instead: str = "") -> Iterator[RunningDaemon]:
    """Yield the daemon at the address `admin`, or else the local daemon.

    Errors are printed as messages. The exit status is 1 if the daemon refused the request, and 2 if the daemon was not
    reached. `instead` is further advice for the second case.
    """
    try:
        yield RunningDaemon(admin or find_admin(os.environ, os.geteuid(), _bases()), _token_of(token_file))
    except NoDaemonError as error:
        raise _NotReachedError(f"{error}\nOr {instead}." if instead else str(error)) from None
    except RefusedError as error:
        raise click.ClickException(str(error)) from None


def find_admin(environ: Mapping[str, str], uid: int, bases: Iterable[str]) -> str:
    """Return the admin address of the only daemon of this user on this machine.

    Raises NoDaemonError if there is no daemon, or more than one.

    A daemon writes its address into its runtime folder, which is in XDG_RUNTIME_DIR or in one of `bases`. If root
    started the daemon as another user, the folder belongs to that user. A runtime folder is ignored if other users may
    write to its parent folder, because one of them could have faked the runtime folder.
    """
    urls = {}
    for base in dict.fromkeys(base for base in (environ.get("XDG_RUNTIME_DIR", ""), *bases) if base):
        for file in sorted(Path(base).glob(f"balancer*/{ADMIN_URL}")):
            try:
                if is_guarded(base, uid) or {file.stat().st_uid, file.parent.lstat().st_uid} <= {uid, 0}:
                    urls[file] = _line_in(file)
            # The file is gone, or this user may not read it. In both cases, this is not the daemon that the user wants.
            except OSError:
                continue
    if not urls:
        raise NoDaemonError(
            "no running balancer found; start one with `balancer run CONFIG`. If its file has `runtime_dir`, add "
            "--admin URL, with the address in `admin.bind`"
        )
    if len(set(urls.values())) > 1:
        urls = {file: url for file, url in urls.items() if _may_run(file.parent)} or urls
    if len(set(urls.values())) > 1:
        listed = "\n".join(f"  --admin {url}  ({file.parent})" for file, url in urls.items())
        raise NoDaemonError(f"several balancers run here; choose one:\n{listed}")
    return next(iter(urls.values()))


def _may_run(folder: Path) -> bool:
    """Whether the daemon of a runtime folder may still be running. A killed daemon leaves its folder behind."""
    try:
        process = _line_in(folder / LOCK)
    except OSError:
        return True
    return not process.isdigit() or Path("/proc", process).exists()


def _line_in(file: Path) -> str:
    """Return the line that a daemon wrote to a file.

    Raises OSError if this is not a regular file: the user of the daemon may have put a FIFO or a link there.
    """
    descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError("not a file")
        return os.read(descriptor, _LINE_MAX).decode("utf-8", "replace").strip()
    finally:
        os.close(descriptor)


def _bases() -> tuple[str, ...]:
    """Return the folders in which `runtime_dir.default_path` creates the runtime folders."""
    return (SYSTEM, f"/run/user/{os.geteuid()}", temporary_folder())


def _token_of(file: Path | None) -> str | None:
    if file is None:
        return None
    try:
        return decoded(file.read_bytes()).strip()
    except (OSError, EncodingError) as error:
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
    except (msgspec.DecodeError, UnicodeDecodeError):
        return RefusedError(f"{url} answers {answer.status}: {answer.body[:300].decode('utf-8', 'replace').strip()}")
    return RefusedError(error.message, error.code)
