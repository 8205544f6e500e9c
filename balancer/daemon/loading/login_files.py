"""Reads and checks the files of `jwt` and `oidc`. Invariant: no message contains a part of such a file."""

import ssl
import subprocess
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Final

import msgspec

from balancer import python_process
from balancer.config.load import Loaded
from balancer.config.model.login_files import files_of, login_files
from balancer.config.model.sticky import secrets_in
from balancer.config.model.tokens import Jwt, all_logins
from balancer.daemon.loading.page_checks import parts_with_places
from balancer.daemon.loading.tls_checks import Finding, unreadable_because
from balancer.daemon.loading.worker_files import as_used
from balancer.daemon.secret_files import read_named
from balancer.disk.text_encoding import decoded
from balancer.transport.tls.contexts import load_authorities
from balancer.transport.tls.key_pairs import UnusableFileError

LOGIN_PREFIX: Final = "login:"  # a list of files to read has these as login:KEY:PATH
FILE_BYTES: Final = 1024 * 1024  # all authorities of a system take a quarter of this
SECRET_MIN: Final = 32  # bytes; whoever has one cookie can try secrets offline
_CHECK_SECONDS: Final = 60.0  # the process needs less than a second on an idle machine


def check_login_files(loaded: Loaded) -> Iterator[Finding]:
    """Each finding points to the first key that names the file."""
    _, problems = read_login_files(login_files(loaded.config))
    for place, part in parts_with_places(loaded):
        for index, login in enumerate(all_logins([part])):
            spot = (*place, "jwt", index) if isinstance(login, Jwt) else (*place, "oidc")
            for key, path in files_of(login).items():
                if path in problems:
                    yield (*spot, key), problems.pop(path), False


def read_login_files(keys: Mapping[str, str]) -> tuple[dict[str, bytes], dict[str, str]]:
    """Return the contents of the usable files, and the problems of the others. `keys` has the key of each path."""
    contents: dict[str, bytes] = {}
    problems = {path: unreadable for path in keys if (unreadable := unreadable_because(path))}
    for path in keys.keys() - problems.keys():
        try:
            contents[path] = _read(keys[path], path)
        except UnusableFileError as error:
            problems[path] = str(error)
        except (ValueError, OSError) as error:
            problems[path] = f"{path}: {error}"
    key_sets = {path: contents[path] for path in sorted(contents) if keys[path] == "keys_file"}
    try:
        found = _problems_of_keys(*key_sets.values()) if key_sets else []
    except (OSError, subprocess.SubprocessError) as error:
        found = [f"cannot be checked: {error}"] * len(key_sets)
    problems |= {path: f"{path}: {problem}" for path, problem in zip(key_sets, found, strict=True) if problem}
    return {path: content for path, content in contents.items() if path not in problems}, problems


def _read(key: str, path: str) -> bytes:
    content = read_named(path, FILE_BYTES + 1)
    if len(content) > FILE_BYTES:
        raise ValueError(f"is larger than {FILE_BYTES // 1024**2} MiB, so it is probably the wrong file")
    content = as_used(key, content)
    if key == "ca":
        load_authorities(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), path, {path: content})
    elif key in ("client_secret_file", "token_file") and not (content and decoded(content).isprintable()):
        raise ValueError("is empty or has several lines; write only the secret into it")
    elif key == "secret_file":
        lines = secrets_in(content)
        if any(not line.strip(b"\0") for line in lines):
            raise ValueError("is damaged: a line has only zero bytes; `openssl rand -hex 32` prints a new secret")
        if not lines or any(len(line) < SECRET_MIN or line.startswith((b"# ", b"-----")) for line in lines):
            raise ValueError(
                f"each line must be a secret of at least {SECRET_MIN} characters, and no comment; "
                "`openssl rand -hex 32` prints one"
            )
    return content


@lru_cache(maxsize=1)  # most reloads change no key
def _problems_of_keys(*contents: bytes) -> list[str]:
    command = python_process.command("balancer.protocols.logins.check_keys")
    answer = subprocess.check_output(
        command, input=msgspec.json.encode(contents), env=python_process.environ(), timeout=_CHECK_SECONDS
    )
    return msgspec.json.decode(answer, type=list[str])
