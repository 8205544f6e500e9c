"""Finds the TLS files of listeners, pools and identity providers that a start must do without.

Invariant: no file is left out that a usable pair needs, such as a key that several certificates share.
"""

import ssl
from collections.abc import Iterator, Mapping

from balancer.config import model
from balancer.config.model.login_files import login_cas
from balancer.daemon.loading.tls_checks import unreadable_because
from balancer.daemon.loading.tls_files import Purpose, TlsFiles, site_files
from balancer.daemon.secret_files import read_named
from balancer.transport.tls.contexts import load_authorities, proven_pair
from balancer.transport.tls.key_pairs import UnusableFileError, load_pair


def unusable_tls_files(config: model.Config, known: Mapping[str, bytes]) -> Iterator[str]:
    """Yield the unreadable files, and one file of each pair that does not fit. `known` has contents that are in use."""
    of_logins = [TlsFiles("", Purpose.BACKEND_CA, path) for path in login_cas(config)]
    uses = {(one.purpose, one.paths): one for one in (*site_files(config), *of_logins)}.values()
    unusable = [one for one in uses if not _is_usable(one, known)]
    needed = {path for one in uses if one not in unusable for path in one.paths}
    for one in unusable:
        own = [path for path in one.paths if path not in needed]
        yield from list(filter(unreadable_because, own)) or own[:1]


def can_offer_tls(tls: model.ListenerTls) -> bool:
    if tls.acme is not None or tls.passthrough:
        return True
    return any(_is_usable(TlsFiles("", Purpose.SERVER, each.cert, each.key), {}) for each in tls.certificates)


def _is_usable(one: TlsFiles, known: Mapping[str, bytes]) -> bool:
    if any(path not in known and unreadable_because(path) for path in one.paths):
        return False
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        files = {path: known[path] if path in known else read_named(path) for path in one.paths}
        if one.key is None:
            load_authorities(context, one.certificates, files)
        elif one.purpose is Purpose.SERVER:
            proven_pair(context, model.Certificate(cert=one.certificates, key=one.key), files)
        else:
            load_pair(context, one.certificates, one.key, files)
    except UnusableFileError, OSError:
        return False
    return True
