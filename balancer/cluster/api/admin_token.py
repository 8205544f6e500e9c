"""The admin token of the member's balancer. While users are not enabled, it is the credential of operators."""

from hashlib import sha256
from hmac import compare_digest


class AdminToken:
    """A member knows only the digest, because the token itself can sign configurations. Until then, nothing matches.

    `admin_url` is where local commands get the token. It is "" while the balancer starts, and None without a balancer.
    """

    def __init__(self) -> None:
        self.digest = b""
        self.others: tuple[bytes, ...] = ()  # the digests of the admin tokens that the cluster token gives
        self.has_cluster_token = False
        self.admin_url: str | None = None

    def matches(self, given: str) -> bool:
        return bool(given) and any(compare_digest(digest_of(given), each) for each in (self.digest, *self.others))


def digest_of(token: str) -> bytes:
    return sha256(token.encode("utf-8", "surrogatepass")).digest()
