"""The options with which a command names balancers and its credential."""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import click

from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.plaintext import allows_plaintext, plaintext_option
from balancer.credentials.token_prefix import has_cluster_token
from balancer.disk.text_encoding import EncodingError, decoded
from balancer.transport.api.connection_names import plain_ip
lazy from balancer.client import environment
lazy from balancer.client.tls import Tls
lazy from balancer.credentials.cluster_token import ClusterToken, TokenError, parse_token

ADMIN: Final = "BALANCER_ADMIN"
_TLS_OPTIONS: Final = ("--ca", "--cert", "--key")
_TYPED: Final = f"{__name__}.typed"  # in `click.Context.meta`: the values of these options, by option


class Access:
    """What the user has named. `tls_files` has the values of --ca, --cert and --key, by option."""

    def __init__(
        self,
        token: str | None = None,
        *,
        cluster_token: ClusterToken | None = None,
        tls_files: Mapping[str, str] | None = None,
        allows_plaintext: bool = False,
    ) -> None:
        self.token = token
        self.allows_plaintext = allows_plaintext
        self._cluster_token = cluster_token
        self._tls_files = tls_files or {}

    @classmethod
    def of_command(cls, token_file: Path | None) -> Access:
        """Raises NoDaemonError."""
        context = click.get_current_context()
        token, cluster_token = (None, None) if token_file is None else _read_token(token_file)
        typed = context.meta.get(_TYPED, {})
        return cls(token, cluster_token=cluster_token, tls_files=typed, allows_plaintext=allows_plaintext(context))

    @cached_property
    def _variables(self) -> dict[str, str]:
        names = dict(zip(_TLS_OPTIONS, (environment.CA, environment.CERT, environment.KEY), strict=True))
        return {**os.environ, **{names[option]: path for option, path in self._tls_files.items()}}

    @property
    def has_certificate(self) -> bool:
        """A named token wins over the certificate in the environment."""
        return self.token is None and bool(self._variables.get(environment.CERT))

    @cached_property
    def tls(self) -> Tls:
        """The settings for https:// addresses. Raises NoDaemonError."""
        variables = self._variables
        if not self.has_certificate and self.token is not None:
            variables = variables | {environment.CERT: "", environment.KEY: ""}
        try:
            if self._cluster_token is not None and "--ca" not in self._tls_files:
                from balancer.transport.tls.certificate_authority import Authority  # `cluster lock` must not load it

                trusted = b"".join(Authority.of_token(key).certificate for key in self._cluster_token.ca_keys)
                tls = Tls(ca="the cluster token", read=lambda _: trusted)
            else:
                tls = environment.tls_in(variables) or Tls()
            tls.context()
        except ValueError as error:
            raise NoDaemonError(str(error)) from None
        return tls

    def urls_in(self, text: str) -> list[str]:
        """Return the addresses of --admin as the client accepts them. Raises NoDaemonError."""
        entries = [text] if text.strip().startswith("unix:") else text.split(",")
        return list(dict.fromkeys(map(self._url_of, entries)))

    def _url_of(self, entry: str) -> str:
        """HOST:PORT is allowed, because `admin.bind` has this form."""
        text = entry.strip()
        if text.startswith("unix:"):
            return text
        whole = text if "://" in text else f"http://{text}"
        try:
            parts = urlsplit(whole)
            usable = parts.scheme in ("http", "https") and parts.hostname and parts.path in ("", "/")
            usable = usable and not parts.query and (parts.port is None or parts.port > 0)
        except ValueError:
            usable = False
        if not usable or not whole.isascii() or not whole.isprintable() or " " in whole:
            forms = "http://HOST:PORT, https://HOST:PORT or unix:/PATH"
            raise NoDaemonError(f"{entry!r} is not an admin address; write {forms}")
        if whole != text and not is_loopback(parts.hostname) and self._prefers_tls():
            whole = f"https://{text}"
        return whole.removesuffix("/")

    def _prefers_tls(self) -> bool:
        knows_ca = self._cluster_token is not None or environment.asks_for_tls(self._variables)
        return knows_ca and not self.allows_plaintext


def is_loopback(host: str | None) -> bool:
    """A connection to 0.0.0.0 goes to loopback."""
    with suppress(ValueError):
        address = plain_ip(host or "")
        return address.is_loopback or address.is_unspecified
    return host == "localhost"


def _read_token(file: Path) -> tuple[str, ClusterToken | None]:
    try:
        content = file.read_bytes()
        text = decoded(content).strip()
        if not has_cluster_token(text):
            return text, None
        cluster_token = parse_token(content, str(file))
    except (OSError, EncodingError, TokenError) as error:
        raise NoDaemonError(f"cannot read the token file {file}: {error}") from None
    return cluster_token.admin_tokens[-1], cluster_token


def admin_option(parameter: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return the option --admin. The command gets its value as `parameter`."""
    return click.option(
        "--admin",
        parameter,
        metavar="URL,...",
        envvar=ADMIN,
        help="Admin address: http://HOST:PORT, https://HOST:PORT or unix:/PATH. Of several, the first that answers is "
        "used. For https://, add --ca, --cert and --key, or the variables that `balancer cluster credentials` prints. "
        "Default: $BALANCER_ADMIN, else the local daemon.",
    )


def token_option[F: Callable[..., Any]](function: F) -> F:
    """Add --token-file, and the options that only `Access.of_command` reads."""
    for option in _TLS_OPTIONS:
        function = click.option(option, hidden=True, expose_value=False, callback=_remember_file)(function)
    return click.option(
        "--token-file",
        type=click.Path(dir_okay=False, path_type=Path),
        envvar="BALANCER_ADMIN_TOKEN_FILE",
        help="File with the admin token. Default: the local daemon's own file, if you may read it. It goes to another "
        "machine only over TLS, or with --plaintext.",
    )(plaintext_option(function))


def typed_options(context: click.Context) -> list[str]:
    """Return the options of `token_option` that a command does not get as parameters."""
    words = [word for pair in context.meta.get(_TYPED, {}).items() for word in pair]
    return [*words, "--plaintext"] if allows_plaintext(context) else words


def _remember_file(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    if value is not None:
        context.meta.setdefault(_TYPED, {})[parameter.opts[0]] = value
