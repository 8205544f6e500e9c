"""Checks the files that are named in the settings for automatic certificates. It does not check existing certificates:
if an existing certificate cannot be used, the balancer orders another one.
"""

import os
from collections.abc import Iterator
from typing import Final

from balancer.config.model import Config
from balancer.config.model.acme import Acme
from balancer.daemon.acme.dns_settings import SettingError, value_of
from balancer.daemon.loading.tls_checks import Finding, check_authorities, unreadable_because
from balancer.daemon.loading.tls_files import Purpose
from balancer.daemon.privileges.root_paths import rights_to_read
from balancer.daemon.secret_files import read_named

SECRET_MIN: Final = 32
"""The minimum length of the shared secret in bytes.

A program that reads the encrypted certificates in the cluster could guess a shorter secret.
"""


def check_acme_files(config: Config, now: float) -> Iterator[Finding]:
    """Yield a finding for each unusable file, and for each certificate in `authority_ca` that expires soon."""
    for listener in config.listeners:
        if listener.tls is not None and listener.tls.acme is not None:
            acme, place = listener.tls.acme, ("listeners", listener.name, "tls", "acme")
            if acme.authority_ca is not None:
                yield from check_authorities((*place, "authority_ca"), acme.authority_ca, Purpose.BACKEND_CA, now)
            yield from (((*place, *key.split(".")), problem, False) for key, problem in _problems(acme))
            for name, setting in ({} if acme.dns_provider is None else acme.dns_provider.settings).items():
                try:
                    value_of(setting)
                except SettingError as error:
                    # A missing variable is only a warning, because the daemon may have another environment.
                    yield (*place, "dns_provider", "settings", name), str(error), setting.env is not None


def _problems(acme: Acme) -> Iterator[tuple[str, str]]:
    """Yield the key of each setting whose file cannot be used, and the reason. `authority_ca` is not checked here."""
    if acme.external_account is not None and (problem := unreadable_because(acme.external_account.key_file)):
        yield "external_account.key_file", problem
    if acme.dns_program is not None and not _is_program(acme.dns_program):
        yield "dns_program", f"{acme.dns_program} is no program that can be run; check its path and its mode"
    if os.path.exists(acme.storage) and not os.path.isdir(acme.storage):
        yield "storage", f"{acme.storage} is a file; write the path of a folder"
    secret = acme.shared_secret_file
    if secret is not None:
        problem = unreadable_because(secret)
        if not problem and len(read_named(secret).strip()) < SECRET_MIN:
            problem = f"{secret} is too short; `openssl rand -hex 32` prints a good secret"
        if problem:
            yield "shared_secret_file", problem


def _is_program(path: str) -> bool:
    with rights_to_read(path):
        return os.path.isfile(path) and os.access(path, os.X_OK, effective_ids=True)
