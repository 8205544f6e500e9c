"""The environment variables with the credentials for a cluster. The client and the commands share them.

Invariant: an argument wins over its variable.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from balancer.client.addresses import urls_of
from balancer.client.errors import NotReachedError
from balancer.client.tls import Tls
from balancer.credentials.token_prefix import NO_PASSWORD, has_cluster_token
from balancer.disk.text_encoding import EncodingError, decoded

USER: Final = "BALANCER_ETCD_USER"
PASSWORD_FILE: Final = "BALANCER_ETCD_PASSWORD_FILE"
CA: Final = "BALANCER_ETCD_CA"
CERT: Final = "BALANCER_ETCD_CERT"
KEY: Final = "BALANCER_ETCD_KEY"
SERVER_NAME: Final = "BALANCER_ETCD_SERVER_NAME"

type Password = str | Callable[[], str]


class Access(NamedTuple):
    """Where a client connects, and as whom."""

    urls: list[str]
    user: str
    password: Password
    tls: Tls | None


def complete_access(
    endpoints: Sequence[str] | str | None, user: str, password: Password, tls: Tls | None, environ: Mapping[str, str]
) -> Access:
    """Take what the arguments leave out from `environ`. Raises ValueError if a variable lacks its counterpart."""
    if endpoints is None:
        urls = urls_of(None, tls=tls is not None or asks_for_tls(environ), environ=environ)
    else:
        urls = urls_of(endpoints, tls=tls is not None)
        if asks_for_tls(environ) and not any(url.startswith("https:") for url in urls):
            # The variables are for another cluster, whose password must not travel unencrypted.
            return Access(urls, user, password, tls)
    if not password and (path := _path_in(environ, PASSWORD_FILE)):
        password = partial(read_password, path, f" (from {PASSWORD_FILE})")
        if not user and not environ.get(USER):
            raise ValueError(f"{PASSWORD_FILE} needs a user: set {USER} too")
    if not user:
        user = environ.get(USER, "")
        if user and not password:
            raise ValueError(f"{USER} needs a password: set {PASSWORD_FILE} too")
    try:
        return Access(urls, user, password, tls or tls_in(environ))
    except ValueError as error:
        raise ValueError(f"{CERT} and {KEY}: {error}") from None


def asks_for_tls(environ: Mapping[str, str]) -> bool:
    return any(environ.get(variable) for variable in (CA, CERT, KEY, SERVER_NAME))


def tls_in(environ: Mapping[str, str]) -> Tls | None:
    """Raises ValueError if only one of certificate and key is set."""
    if not asks_for_tls(environ):
        return None
    return Tls(
        ca=_path_in(environ, CA),
        cert=_path_in(environ, CERT),
        key=_path_in(environ, KEY),
        server_name=environ.get(SERVER_NAME) or None,
    )


def read_password(path: str, origin: str = "", read: Callable[[Path], bytes] = Path.read_bytes) -> str:
    """Return the password in a file, without white space around it. Raises NotReachedError."""
    try:
        password = decoded(read(Path(path))).strip()
    except (OSError, EncodingError) as error:
        raise NotReachedError(f"{path}: {getattr(error, 'strerror', None) or error}{origin}") from None
    if has_cluster_token(password):
        raise NotReachedError(f"{path}: {NO_PASSWORD}{origin}")
    return password


def _path_in(environ: Mapping[str, str], variable: str) -> str | None:
    """The files are read again later, when the program may have changed its working directory."""
    path = environ.get(variable)
    return os.path.abspath(path) if path else None
