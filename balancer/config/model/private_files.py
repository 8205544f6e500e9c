"""The files of a configuration that clients must never get, because they have secrets or data about other clients."""

import glob
import posixpath
from collections.abc import Iterator

from balancer.config.model.access import password_files
from balancer.config.model.config import Config, is_secret
from balancer.config.model.effective_access_log import NO_FILES
from balancer.config.model.login_files import login_files


def private_files(config: Config) -> Iterator[str]:
    """Yield all files, folders and patterns with keys, passwords or tokens, and all access logs.

    Certificates are left out, because they are not secret.
    """
    yield from config.include
    coordination = config.coordination
    embedded = None if coordination is None else coordination.embedded
    etcd = None if coordination is None else coordination.etcd
    found = [config.runtime_dir, config.admin.token_file, config.admin.read_token_file]
    found += [] if config.notify is None else [config.notify.url_file]
    found += password_files((*config.listeners, *config.routes))
    found += [path for path, key in login_files(config).items() if key != "ca"]  # keys can be secrets for HMAC
    logs = (*(each.access_log for each in config.listeners), *(each.access_log for each in config.routes))
    log_paths = (config.log.access, *(each.path for each in logs if each is not None))
    found += [path for path in log_paths if path not in NO_FILES]
    for listener in config.listeners:
        if listener.tls is not None:
            found += [each.key for each in listener.tls.certificates if not each.automatic]
            acme = listener.tls.acme
            if acme is not None:
                account = acme.external_account
                found += [acme.storage, acme.dns_program, acme.shared_secret_file]
                found += [] if account is None else [account.key_file]
                found += [] if acme.dns_provider is None else [one.file for one in acme.dns_provider.settings.values()]
    for file in (route.python.file for route in config.routes if route.python is not None):
        folder = posixpath.dirname(file)
        found += [file, f"{glob.escape(folder)}/*.py", f"{folder}/__pycache__"]
    for pool in config.pools:
        found += [tls.key for tls in pool.tls_sections.values()]
        found += [] if pool.sticky is None else [pool.sticky.secret_file]
        if (source := pool.backends_from) is not None and source.kubernetes is not None:
            found += [source.kubernetes.kubeconfig, *source.secret_files]
    if embedded is not None:
        found += [embedded.data_dir, embedded.token_file, embedded.peer_secret_file]
        found += [] if embedded.tls is None else [embedded.tls.key]
    if etcd is not None:
        found += [etcd.password_file, etcd.token_file, None if etcd.tls is None else etcd.tls.key]
    yield from (path for path in dict.fromkeys(found) if path is not None and not is_secret(path))
