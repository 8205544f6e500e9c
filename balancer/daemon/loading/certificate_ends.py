"""Finds out when the certificates in a file expire, and when a warning is due."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import msgspec

from balancer.clock import time_left
from balancer.daemon.loading.tls_files import Purpose
from balancer.transport.tls.x509 import Certificate

DAY: Final = 86400.0
SOON: Final = 14 * DAY
"""The warning begins 14 days before a certificate expires. ACME clients renew a certificate after two thirds of its
lifetime. So 30 days are left at the renewal of a 90-day certificate, and 15 days at the renewal of a 45-day
certificate. If only 14 days are left, the renewal has failed.
"""
SHORT_LIVED: Final = 10 * DAY
"""A certificate with a shorter lifetime than this is renewed every few days. So the warning begins only in the last
quarter of its lifetime.
"""
_BUNDLE: Final = 10
"""We assume that a file with more authorities than this is the CA bundle of an operating system. Some of these
authorities expire every year, and clients do not need the expired ones. So for such a file, only the latest expiry time
is used.
"""


class End(msgspec.Struct, frozen=True):
    """The certificate that expires first in a file.

    `title` names the certificate, and warnings begin at `near_from`. All times are Unix times.
    """

    title: str
    begins: float
    ends: float
    near_from: float

    def warning(self, now: float) -> str:
        """Return what is wrong and how to correct it, or "" if nothing is wrong."""
        if now >= self.ends:
            return f"the certificate of {self.title} expired on {_day(self.ends)}; renew it"
        if now < self.begins:
            return f"the certificate of {self.title} is not valid before {_day(self.begins)}; is this clock right?"
        if now < self.near_from:
            return ""
        left = time_left(self.ends - now)
        return f"the certificate of {self.title} expires on {_day(self.ends)}, in {left}; renew it"


def end_of(certificates: Sequence[Certificate], purpose: Purpose) -> End:
    """Return the earliest expiry among the `certificates` of a file. There must be at least one certificate.

    For the certificate of a server or client, the whole chain is checked, except the root: the other side already has
    the root. If several authorities have the same name, only the newest of them counts. So the old authority can stay
    in the file while it is being replaced.
    """
    if purpose in (Purpose.SERVER, Purpose.CLIENT):
        first = min([one for one in certificates if not one.self_signed] or certificates, key=_ends)
    else:
        newest = {one.subject: one for one in sorted(certificates, key=_ends)}.values()
        first = (max if len(newest) > _BUNDLE else min)(newest, key=_ends)
    life = first.ends - first.begins
    notice = SOON if first.self_signed or life > SHORT_LIVED else life / 4
    return End(first.title, first.begins, first.ends, first.ends - notice)


def _ends(certificate: Certificate) -> float:
    return certificate.ends


def _day(time: float) -> str:
    return datetime.fromtimestamp(time, UTC).date().isoformat()
