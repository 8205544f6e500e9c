"""The local state of one certificate that the configuration needs: the certificate itself, and its schedule."""

import ssl
from typing import Final

import msgspec

from balancer.admin.status import CertificateStatus, time_text
from balancer.daemon.acme import storage
from balancer.daemon.acme.schedule import HOUR, Schedule, renewal_time
from balancer.daemon.acme.wanted import Wanted
from balancer.transport.tls import x509
from balancer.transport.tls.key_pairs import UnusableFileError, load_pair, prove

EARLY_MAX: Final = 2
"""Reloads can cause an early retry of a failed order at most this many times per hour.

Let's Encrypt allows five failed checks of a name per hour, and the normal schedule already uses up to three.
"""


class CertificateState(msgspec.Struct):
    """The state of one wanted certificate.

    - `content`: the content of the file with the certificate and its key, or b"" if there is none. `leaf` is the
      certificate in this file.
    - `wait_until`: this certificate is not ordered or shared before this time.
    - `early`: the times of the last orders that were caused by reloads.
    - `save_at`: when to try again to save a certificate that could not be saved, or 0.

    Two fields are for balancers that share certificates. We compare the encrypted certificates of other balancers with
    `content`, and `judged` is the last one that we compared. `must_share` is True if `content` is better, and so should
    be sent to the other balancers.
    """

    wanted: Wanted
    schedule: Schedule
    content: bytes = b""
    leaf: x509.Certificate | None = None
    wait_until: float = 0.0
    early: tuple[float, ...] = ()
    save_at: float = 0.0
    judged: str = ""
    must_share: bool = False

    @property
    def order_at(self) -> float:
        """The time of the next order. A missing certificate, or one with the wrong type of key, is due at once."""
        fits = self.leaf is not None and self.leaf.key_type.lower() == self.wanted.settings.key_type
        return self.schedule.order_at if fits else self.schedule.not_before

    def install(self, pem: bytes, jitter: float) -> bool:
        """Returns whether `pem` is usable. `jitter` is a random number from 0 to 1."""
        leaf = leaf_of(self.wanted, pem)
        if leaf is None:
            return False
        self.content, self.leaf = pem, leaf
        if not self.schedule.renew_at:
            renew_at = renewal_time(leaf.begins, leaf.ends, jitter)
            self.schedule = msgspec.structs.replace(self.schedule, renew_at=renew_at)
        return True

    def read_again(self, jitter: float) -> bool:
        """Read the certificate file again. If its certificate is newer than the present one, use it and return True.
        Otherwise, return False. Raises OSError.

        Another process may have written the file since this daemon read it: after an upgrade, the old daemon may still
        finish an order.
        """
        content = storage.read(self.wanted.path)
        leaf = None if content == self.content else leaf_of(self.wanted, content)
        if leaf is None or (self.leaf is not None and self.leaf.ends >= leaf.ends):
            return False
        self.schedule = storage.read_schedule(self.wanted) or Schedule()
        return self.install(content, jitter)

    def try_early(self, now: float) -> None:
        """End the pause after a failed order, so that the next order is made at once. The pause does not end if the
        authority demands it, or if reloads have already caused EARLY_MAX orders within an hour.
        """
        schedule = self.schedule
        recent = tuple(at for at in self.early if now - HOUR < at <= now)
        if schedule.failures and not schedule.demanded and schedule.not_before > now and len(recent) < EARLY_MAX:
            self.schedule = msgspec.structs.replace(schedule, not_before=0.0)
            self.early = (*recent, now)

    def status(self, now: float) -> CertificateStatus:
        return CertificateStatus(
            host=self.wanted.host,
            expires=None if self.leaf is None else time_text(self.leaf.ends),
            next_order=time_text(max(self.order_at, now)),
            failures=self.schedule.failures,
            error=self.schedule.error,
        )


def leaf_of(wanted: Wanted, content: bytes) -> x509.Certificate | None:
    """Return the certificate in `content`, or None if workers could not use it for the host of `wanted`."""
    path = wanted.path
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        pair = load_pair(context, path, path, {path: content})
        # A bad certificate must be found here. Otherwise, the workers would refuse every later configuration.
        prove(pair, context)
    except UnusableFileError, ssl.SSLError:
        return None
    return pair.chain[0] if pair.chain[0].covers(wanted.host) else None
