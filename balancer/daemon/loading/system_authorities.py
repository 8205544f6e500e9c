"""Lets a reload notice that the system's certificate authorities have changed.

OpenSSL loads them itself. So the configuration's files have only a digest, which is part of each TLS context's key.
"""

import hashlib
import os
import ssl
from contextlib import suppress
from pathlib import Path

from balancer.config.model import Config
from balancer.config.model.tokens import all_logins


def are_used(config: Config) -> bool:
    pools = (tls.verify and tls.ca is None for pool in config.pools for tls in pool.tls_sections.values())
    providers = (login.provider for login in all_logins((*config.listeners, *config.routes)))
    logins = (provider.ca is None and provider.keys_file is None for provider in providers)
    traces = config.tracing is not None and config.tracing.ca is None
    # The labels of a container may ask for TLS at any time.
    return any(pools) or any(logins) or traces or config.containers is not None


def digest() -> bytes:
    defaults = ssl.get_default_verify_paths()
    paths = [Path(defaults.cafile)] if defaults.cafile else []
    for folder in filter(None, os.environ.get(defaults.openssl_capath_env, defaults.openssl_capath).split(":")):
        with suppress(OSError):  # OpenSSL also skips what it cannot read
            paths += sorted(Path(folder).glob("????????.[0-9]*"))  # the names that `openssl rehash` makes
    contents = hashlib.sha256()
    for path in paths:
        with suppress(OSError):
            contents.update(path.read_bytes())
    return contents.digest()
