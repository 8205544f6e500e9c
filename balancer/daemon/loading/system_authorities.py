"""Lets a reload notice that the system's certificate authorities have changed.

Each process loads them itself. So the configuration's files have only a digest, which is in each TLS context's key.
"""

import hashlib

from balancer.config.model import Config
from balancer.config.model.tokens import all_logins
from balancer.transport.tls.system_cas import system_ca_files


def are_used(config: Config) -> bool:
    pools = (tls.verify and tls.ca is None for pool in config.pools for tls in pool.tls_sections.values())
    providers = (login.provider for login in all_logins((*config.listeners, *config.routes)))
    logins = (provider.ca is None and provider.keys_file is None for provider in providers)
    traces = config.tracing is not None and config.tracing.ca is None
    # The labels of a container may ask for TLS at any time.
    return any(pools) or any(logins) or traces or config.containers is not None


def digest() -> bytes:
    return hashlib.sha256(b"".join(system_ca_files().values())).digest()
