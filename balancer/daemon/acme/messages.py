"""The messages between the supervisor and the certificate process. Each message is one line of JSON.

The supervisor asks one question at a time. The certificate process sends one answer. Before the answer, it may send
`Challenge` messages. After each `Challenge`, the certificate process waits until the supervisor sends an empty line.
"""

from typing import Literal

import msgspec

type ChallengeKind = Literal["http", "tls", "dns"]


class Account(msgspec.Struct, frozen=True):
    """An account at an authority: its key as a JSON Web Key, and its URL."""

    key: str
    url: str


class Authority(msgspec.Struct, frozen=True):
    """An authority, and the PEM certificates with which we verify it. "" selects the certificates of the system."""

    url: str
    trusted: str = ""


class DnsAccess(msgspec.Struct, frozen=True):
    """A `DnsProvider` of the configuration, with the values of its settings. They include secrets."""

    provider: str
    settings: dict[str, str]
    resolvers: tuple[str, ...]
    name_servers: tuple[str, ...]
    delay: float


class Order(msgspec.Struct, frozen=True, tag=True):
    """Question: get a certificate for one host. `account` is None before the first order. If the authority serves only
    registered customers, `external_account` has the key ID and the HMAC key of the customer. For a renewal, `replaces`
    has the PEM text of the present certificate.
    """

    host: str
    authority: Authority
    account: Account | None
    email: str | None
    external_account: tuple[str, str] | None
    key_type: Literal["ecdsa", "rsa"]
    challenge: ChallengeKind
    dns_program: str | None = None
    replaces: str = ""
    dns: DnsAccess | None = None


class WhenToRenew(msgspec.Struct, frozen=True, tag=True):
    """Question: when does the authority want this certificate to be renewed?"""

    authority: Authority
    certificate: str


class MakePlaceholder(msgspec.Struct, frozen=True, tag=True):
    """Question: make a self-signed certificate. Workers use it until the first real certificate exists."""


class Seal(msgspec.Struct, frozen=True, tag=True):
    """Question: encrypt `text` with a key from `secret`. `Unseal` needs the same `purpose`."""

    secret: str
    purpose: str
    text: str


class Unseal(msgspec.Struct, frozen=True, tag=True):
    """Question: decrypt `text`, which is the answer to a `Seal`."""

    secret: str
    purpose: str
    text: str


Question = Order | WhenToRenew | MakePlaceholder | Seal | Unseal


class Challenge(msgspec.Struct, frozen=True, tag=True):
    """The authority is about to check a name. The supervisor must publish the answer first.

    If `kind` is "http", `name` is a token, and `answer` is the response to a request for that token. If `kind` is
    "tls", `name` is a host, and `answer` has the certificate and key for connections to that host.
    """

    kind: Literal["http", "tls"]
    name: str
    answer: str


class Issued(msgspec.Struct, frozen=True, tag=True):
    """Answer to Order: the certificate with its chain, and its key, both as PEM. `left` is why a DNS record was not
    removed, or "".
    """

    chain: str
    key: str
    account: Account
    left: str = ""


class Advice(msgspec.Struct, frozen=True, tag=True):
    """Answer to WhenToRenew. The times are Unix times. `renew_at` is 0 if the authority gives no advice."""

    renew_at: float
    ask_again_at: float


class Made(msgspec.Struct, frozen=True, tag=True):
    """Answer to MakePlaceholder, Seal and Unseal."""

    text: str


class Failed(msgspec.Struct, frozen=True, tag=True):
    """Answer to any question that failed. `wait` is the pause in seconds that the authority demands before the next
    order. `account` is set if an account exists at the authority despite the failure. `left` is as in Issued.
    """

    reason: str
    wait: float = 0.0
    account: Account | None = None
    left: str = ""


Answer = Issued | Advice | Made | Failed
"""The last message after a question."""
