"""Reads the address of the API server and the login: from the pod's service account, or from a kubeconfig.

Invariants: no program is ever run for a login, and no error quotes a token or a key.
"""

import base64
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
import yaml

from balancer.errors import BalancerError
from balancer.transport.api.http_client import HttpClientError, address_of

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CA, CERT, KEY = "certificate-authority", "client-certificate", "client-key"

_OTHER_LOGIN: Final = "use the token of a service account (`token` or `tokenFile`), or a client certificate"
_UNSUPPORTED: Final = {
    "exec": f"the balancer runs no program to log in, so {_OTHER_LOGIN}",
    "auth-provider": _OTHER_LOGIN,
    "username": _OTHER_LOGIN,
    "as": _OTHER_LOGIN,
    "insecure-skip-tls-verify": f"write `{CA}`, and `tls-server-name` if the certificate has another name",
    "proxy-url": "write a `server` that this machine reaches directly",
}


class CredentialsError(BalancerError):
    pass


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    url: str
    path: str = ""  # before all paths of the API; gateways such as Rancher have one
    server_name: str | None = None
    namespace: str
    token: str
    pem: dict[str, bytes]  # by CA, CERT and KEY


class _Users(msgspec.Struct, frozen=True):
    users: list[dict[str, Any]]


def of_service_account(environ: Mapping[str, str], folder: Path) -> Credentials:
    host, port = environ.get("KUBERNETES_SERVICE_HOST"), environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise CredentialsError("the balancer runs in no pod (KUBERNETES_SERVICE_HOST is not set); write `kubeconfig`")
    try:
        return Credentials(
            url=f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
            token=_token(_read(folder / "token")),
            namespace=_read(folder / "namespace").decode(errors="replace").strip(),
            pem={CA: _read(folder / "ca.crt")},
        )
    except CredentialsError as error:
        raise CredentialsError(f"{error}; the pod needs `automountServiceAccountToken: true`") from None


def of_kubeconfig(path: Path, context: str | None) -> Credentials:
    document = _document(path)
    try:
        return _of_document(document, context, path.parent)
    except CredentialsError as error:
        raise CredentialsError(f"{path}: {error}") from None


def secret_files(kubeconfig: str | None) -> tuple[str, ...]:
    """Return the files with the tokens and keys of all users in `kubeconfig`, or else of the service account."""
    if kubeconfig is None:
        return (str(SERVICE_ACCOUNT / "token"),)
    path = Path(kubeconfig)
    try:
        entries = msgspec.convert(_document(path), _Users).users
    except CredentialsError, msgspec.ValidationError:  # `of_kubeconfig` reports such a file
        return ()
    users = [entry["user"] for entry in entries if isinstance(entry.get("user"), dict)]
    return tuple(str(path.parent / str(user[key])) for user in users for key in ("tokenFile", KEY) if user.get(key))


def _document(path: Path) -> object:
    try:
        return yaml.safe_load(_read(path))
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)  # the error's own text would quote the line
        raise CredentialsError(f"{path}{f':{mark.line + 1}' if mark else ''}: this is not valid YAML") from None


def _of_document(document: object, name: str | None, folder: Path) -> Credentials:
    if not isinstance(document, dict) or "contexts" not in document:
        raise CredentialsError("this is not a kubeconfig; `kubectl config view --minify --flatten` prints one")
    name = name or _text(document, "current-context")
    if not name:
        raise CredentialsError("there is no `current-context`; write `context` beside `kubeconfig`")
    context = _entry(document, "context", name)
    server = _entry(document, "cluster", _text(context, "cluster"))
    user = _entry(document, "user", _text(context, "user")) if context.get("user") else {}
    for key, advice in _UNSUPPORTED.items():
        if user.get(key) or server.get(key):
            raise CredentialsError(f"`{key}` is not supported; {advice}")
    pem = {key: data for key, part in ((CA, server), (CERT, user), (KEY, user)) if (data := _pem(part, key, folder))}
    if (CERT in pem) != (KEY in pem):
        raise CredentialsError(f"the user has only one of `{CERT}` and `{KEY}`; write both")
    url, path = _address(_text(server, "server"))
    token_file = _text(user, "tokenFile")
    token = _token(_read(folder / token_file) if token_file else _text(user, "token").encode(errors="replace"))
    if token and url.startswith("http:"):
        raise CredentialsError("the token would be sent without encryption; write a `server` with https://")
    return Credentials(
        url=url,
        path=path,
        server_name=_text(server, "tls-server-name") or None,
        namespace=_text(context, "namespace") or "default",
        token=token,
        pem=pem,
    )


def _entry(document: dict[str, Any], kind: str, name: str) -> dict[str, Any]:
    """Return the settings of the context, cluster or user with this name."""
    try:
        entries = msgspec.convert(document.get(f"{kind}s") or [], list[dict[str, Any]])
        by_name = {_text(entry, "name"): entry.get(kind) or {} for entry in entries}
        if name in by_name:
            return msgspec.convert(by_name[name], dict[str, Any])
    except msgspec.ValidationError:
        raise CredentialsError(f"`{kind}s` must be a list of mappings with `name` and `{kind}`") from None
    raise CredentialsError(f"there is no {kind} {name!r}; the file has: {', '.join(by_name) or 'none'}")


def _text(settings: dict[str, Any], key: str) -> str:
    value = settings.get(key)
    if isinstance(value, dict | list):
        raise CredentialsError(f"`{key}` must be a single value")
    if value in ("REDACTED", "DATA+OMITTED"):
        raise CredentialsError(f"kubectl has left out `{key}`; save the file with `kubectl config view --flatten`")
    return "" if value is None else str(value)


def _address(server: str) -> tuple[str, str]:
    try:
        parts = urlsplit(server if "://" in server else f"https://{server}")
        url = f"{parts.scheme}://{parts.netloc}"
        address_of(url, https=True)
    except ValueError, HttpClientError:
        url = ""
    if not url.startswith("http") or not server.isascii():
        raise CredentialsError("`server` is not an address; write, for example, https://10.0.0.1:6443")
    return url, parts.path.rstrip("/")


def _pem(settings: dict[str, Any], key: str, folder: Path) -> bytes:
    if data := _text(settings, f"{key}-data"):
        try:
            return base64.b64decode("".join(data.split()), validate=True)
        except ValueError:
            raise CredentialsError(f"`{key}-data` is not base64; write what `base64 -w0 FILE` prints") from None
    return _read(folder / name) if (name := _text(settings, key)) else b""


def _token(data: bytes) -> str:
    if not re.fullmatch(rb"[!-~]*", data.strip()):
        raise CredentialsError("the token must be one word of ASCII characters")
    return data.strip().decode()


def _read(path: Path) -> bytes:
    try:
        if path.exists() and not path.is_file():  # a pipe or a device may never end
            raise CredentialsError(f"{path} is not a regular file")
        data = path.read_bytes()
    except (OSError, ValueError) as error:
        raise CredentialsError(f"{path} cannot be read: {getattr(error, 'strerror', None) or error}") from None
    if not data:  # without this, an empty file of authorities would mean those of the system
        raise CredentialsError(f"{path} is empty")
    return data
