"""The addresses of the cluster for the commands of `balancer cluster`, and the credentials of the user.

Each setting comes from an option of the command, or from an option of a group above the command. If there is no such
option, the setting comes from an environment variable. Some commands run another program under a lock. That program
gets all settings as environment variables.
"""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import click

from balancer.cli.plaintext import IN_PLAIN_TEXT, PLAINTEXT, allows_plaintext, plaintext_option
from balancer.client import environment
from balancer.client.addresses import DEFAULT, ENDPOINTS
from balancer.client.coordination import TIMEOUT, Coordination
from balancer.client.endpoints import FindToken
from balancer.client.errors import NotReachedError
from balancer.transport.tls.x509 import read_certificates

_SETTINGS: Final = {
    "user": ("--user", environment.USER, "NAME", "User name, if the cluster has users."),
    "password_file": ("--password-file", environment.PASSWORD_FILE, "FILE", "File with the password of --user."),
    "ca": (
        "--ca",
        environment.CA,
        "FILE",
        "CA certificates for https:// addresses. [default: the system's]",
    ),
    "cert": ("--cert", environment.CERT, "FILE", "Client certificate, if the cluster requires one."),
    "tls_key": ("--key", environment.KEY, "FILE", "Private key of --cert."),
    "server_name": (
        "--server-name",
        environment.SERVER_NAME,
        "NAME",
        "Name that the certificates of the members must have. [default: the host of the address]",
    ),
}
"""For each parameter: its option, its environment variable, the placeholder for its value, and its text in `--help`."""

ACCESS_VARIABLES: Final = frozenset(variable for _, variable, _, _ in _SETTINGS.values())


endpoints_option = click.option(
    "--endpoints",
    metavar="URL,...",
    help="Addresses of members, separated by commas: http://HOST:PORT, https://HOST:PORT or unix:/PATH. "
    f"HOST:PORT means https:// with --ca or --cert, and http:// without. Default: ${ENDPOINTS}, else {DEFAULT}.",
)


def access_options[F: Callable[..., Any]](function: F, *, group: bool = False) -> F:
    """Add the options for a cluster that needs TLS or a user name.

    Use `group=True` for a group. Then the help shows these options, and they can also be set by environment variables.
    With `group=False`, the command accepts the options, but its help does not show them.
    """
    for parameter, (option, variable, metavar, text) in reversed(_SETTINGS.items()):
        function = click.option(
            option,
            parameter,
            metavar=metavar,
            help=text,
            envvar=variable if group else None,
            show_envvar=True,
            hidden=not group,
            expose_value=False,
            callback=_remember,
        )(function)
    return plaintext_option(function)


group_access_options = partial(access_options, group=True)


def endpoints_of(context: click.Context, environ: Mapping[str, str]) -> list[str]:
    text = given_endpoints(context, environ) or DEFAULT
    encrypted = environment.asks_for_tls(_access_variables(context))
    return [normal(url, "https" if encrypted else "http") for url in text.split(",") if url.strip()]


def given_endpoints(context: click.Context, environ: Mapping[str, str]) -> str:
    """Return the addresses that the user gave, or "" if there are none.

    The first of these sources that has a value is used: --endpoints of this command, --endpoints of a group above the
    command, and the environment variable.
    """
    given: str | None = None
    current: click.Context | None = context
    while current is not None and not given:
        given = current.params.get("endpoints")
        current = current.parent
    return given or environ.get(ENDPOINTS, "")


def normal(url: str, scheme: str) -> str:
    """Return `url` in the form that the client accepts. If `url` is only HOST:PORT, `scheme` is put before it."""
    text = url.strip()
    return text if "://" in text or text.startswith("unix:") else f"{scheme}://{text}"


def client_of(
    context: click.Context, *, timeout: float = TIMEOUT, admin_token: FindToken | None = None
) -> Coordination:
    """Return a client for the cluster that the options name. Raises click.UsageError and NotReachedError."""
    user, password = credentials_of(context)
    if password:
        require_privacy(context)
    try:
        tls = environment.tls_in(_access_variables(context))
        if tls is not None:
            tls.context()
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    return Coordination(
        endpoints_of(context, os.environ),
        timeout=timeout,
        exactly_once=False,  # no automatic retries, because the user can decide to repeat the command
        user=user,
        password=password,
        tls=tls,
        admin_token=admin_token,
        environ={},  # the options have the variables as their defaults
    )


def require_privacy(context: click.Context) -> None:
    """Call this before a password is sent. Raises click.ClickException if it would leave the machine without TLS."""
    from balancer.cli.local_daemons import local_addresses  # a `lazy import` would load it for each `cluster lock`

    if allows_plaintext(context):
        return
    for url in endpoints_of(context, os.environ):
        with suppress(ValueError):  # the client reports an invalid address
            if url.startswith("http:") and not local_addresses(urlsplit(url).hostname):
                raise click.ClickException(IN_PLAIN_TEXT.format(what="a password", url=url))


def credentials_of(context: click.Context) -> tuple[str, str]:
    """Return the user name and the password, or two empty texts. Raises click.UsageError."""
    user, path = context.meta.get(_key("user")), context.meta.get(_key("password_file"))
    if (user is None) != (path is None):
        raise click.UsageError("--user and --password-file belong together: give both or neither")
    return (user, password_in(path)) if user is not None and path is not None else ("", "")


def certified_user(context: click.Context) -> str:
    """Return the user name in the client certificate. Return "" if there is no such name, or if a password is used."""
    path = context.meta.get(_key("cert"))
    if path is None or context.meta.get(_key("user")) is not None:
        return ""
    return read_certificates(Path(path).read_bytes())[0].title


def password_in(path: str) -> str:
    """Return the password in a file, without white space around it. Raises click.UsageError."""
    try:
        return environment.read_password(path)
    except NotReachedError as error:
        raise click.UsageError(str(error)) from None


def variables_of(context: click.Context) -> dict[str, str]:
    """Return the settings as environment variables, for a program that runs while the lock is held."""
    variables = {ENDPOINTS: ",".join(endpoints_of(context, os.environ))} | _access_variables(context)
    return variables | {PLAINTEXT: "1"} if allows_plaintext(context) else variables


def written_options(context: click.Context) -> list[str]:
    """Return the options with which another command reaches the same cluster, in the same environment."""
    options = {ENDPOINTS: "--endpoints"} | {variable: option for option, variable, _, _ in _SETTINGS.values()}
    values = {ENDPOINTS: given_endpoints(context, os.environ)} | _access_variables(context)
    words = []
    for variable, value in values.items():
        if value != os.environ.get(variable, ""):
            words += [options[variable], value]
    return [*words, "--plaintext"] if allows_plaintext(context) else words


def _access_variables(context: click.Context) -> dict[str, str]:
    values = {variable: context.meta.get(_key(name)) for name, (_, variable, _, _) in _SETTINGS.items()}
    return {variable: value for variable, value in values.items() if value}


def _key(parameter: str) -> str:
    return f"{__name__}.{parameter}"


def _remember(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    """Remember an option for all commands below its group. If several groups set it, the innermost group wins."""
    if value is not None:
        context.meta[_key(str(parameter.name))] = value
