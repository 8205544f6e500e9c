"""A member of a cluster that uses any certificate, as the program of a stranger would."""

import ssl

from balancer.config.model import ClusterTls
from balancer.transport.tls.member_tls import MemberTls
from tests.support.network.certificates import Pair, authority


class UncheckedTls(MemberTls):
    """Uses the certificate `pair` without checking it first. It trusts the usual authority of the tests."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair
        self._tls = ClusterTls(ca="", cert="", key="")

    def for_members(self) -> ssl.SSLContext:
        return self._context(ssl.PROTOCOL_TLS_SERVER)

    def to_members(self) -> ssl.SSLContext:
        return self._context(ssl.PROTOCOL_TLS_CLIENT)

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.load_cert_chain(self._pair.cert_path, self._pair.key_path)
        context.load_verify_locations(authority().cert_path)
        return context
