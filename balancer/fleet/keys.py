"""The table of all keys that balancers keep in their cluster. No I/O.

`KeySpace` reads and writes by it, a rotation of the token renews by it, and cluster-keys.md is written from it.

Invariant: no other module of the daemon or the fleet spells the name of a key.
"""

import re
import sys
from dataclasses import KW_ONLY, dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple, cast

import msgspec

from balancer.cluster.store.access_keys import Registry
from balancer.cluster.store.responses import KeyValue
from balancer.credentials.cluster_token import Purpose
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet import values
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DECISIONS_MAX, Position
from balancer.fleet.presence.report import Report
from balancer.fleet.protection import (
    Keyring,
    Protection,
    Sealed,
    SealedField,
    SealedText,
    Signed,
    SignedDecision,
    SignedFields,
)
from balancer.fleet.shared_config.secret_text import Secret

ROOT: Final = "/balancer/"
SHARED: Final = f"{ROOT}shared/"  # one watch has VERSIONS and PUSH
NO_TOKENS: Final = Keyring()
PLAIN: Final = Protection()


class Put(NamedTuple):
    """A `value` of None deletes the key, and a `msgspec.Raw` is stored as it is."""

    key: Key[Any]
    name: str
    value: Any
    lease: int = 0

    @property
    def path(self) -> str:
        return self.key.at(self.name)


@dataclass(frozen=True, eq=False)
class Key[T]:
    """One row. The part of `pattern` from its first capital on is the name of a key. `content` is for the manual.

    - `lease`: seconds for which a key outlives its writer, or 0 for ever.
    - `most`, `size`: a balancer ignores further keys, and values with more bytes.
    - `is_public`: everybody may read it; `cluster.store.anonymous` enforces this.
    - `is_optional`: the role in an etcd may lack it, because it is from before this key.
    """

    pattern: str
    kind: type[T]
    content: str
    _: KW_ONLY
    lease: float = 0.0
    most: int = sys.maxsize
    size: int = sys.maxsize
    is_public: bool = False
    is_optional: bool = False
    protection: Protection = PLAIN
    root: str = ROOT

    @cached_property
    def prefix(self) -> str:
        return self.root + re.split("[A-Z]", self.pattern, maxsplit=1)[0]

    def at(self, name: str = "") -> str:
        return self.prefix + name

    def name_of(self, stored: KeyValue) -> str:
        return stored.key.decode(errors="replace").removeprefix(self.prefix)

    def put(self, name: str, value: T | None, lease: int = 0) -> Put:
        return Put(self, name, value, lease)

    def encode(self, value: T, place: KeyValue | None = None, ring: Keyring = NO_TOKENS) -> bytes:
        content = value if isinstance(value, bytes) else msgspec.json.encode(value)
        return self.protection.wrap(content, place or KeyValue(), ring)

    def decode(self, stored: KeyValue, ring: Keyring = NO_TOKENS) -> T:
        """Raises UnreadableJsonError, because clients of the cluster can write any value."""
        if len(stored.value) > self.size:
            raise UnreadableJsonError(f"it has {len(stored.value):,} bytes, and may have at most {self.size:,}")
        if self.pattern.islower() and self.name_of(stored):
            raise UnreadableJsonError(f"only {self.prefix} itself has a value")
        content = self.protection.unwrap(stored, ring).value
        if self.kind is bytes:
            return cast("T", content)
        has_version = "version" in getattr(self.kind, "__struct_fields__", ())
        return decode(content, self.kind, values.VERSION if has_version else None)

    def value_in(self, stored: KeyValue | None, ring: Keyring = NO_TOKENS) -> T | None:
        """Like `decode`, but None stands for a missing or invalid value."""
        try:
            return None if stored is None else self.decode(stored, ring)
        except UnreadableJsonError:
            return None


def _server_of(decision: Decision) -> tuple[object, ...]:
    entry = decision.entry
    return decision.id, entry and (
        entry.host,
        entry.port,
        entry.path,
        entry.weight,
        entry.max_connections,
        entry.backup,
    )


ALIVE: Final = 2.0
"""The lease of a running balancer. It is short, so that others can soon take over the duties of a dead one. An etcd
with its default settings grants no shorter leases.
"""
STALL_MAX: Final = 30.0
"""A balancer whose key has ended without notice counts as running for this many seconds.

With a tenth of a core, the reload of 4,000 pools keeps a balancer from renewing its lease for about half as long.
"""
NODES_MAX: Final = 256  # clusters are expected to have far fewer balancers
_CHANGE_MAX: Final = 16_384  # bytes; a usual value has about 400
SIGNED_BACKEND: Final = SignedDecision(_server_of)
SIGNED_DEPLOYMENT: Final = SignedDecision(lambda decision: (decision.id, decision.was, decision.deployed))
SEALED_SESSIONS: Final = SealedField(Purpose.SESSIONS)
SEALED_CERTIFICATE: Final = SealedField(Purpose.ACME, skipped=f"{ROOT}certificates/", label=Sealed.label)

# fmt: off
NODES = Key("nodes/NAME", values.Node, "a running balancer", lease=ALIVE, most=NODES_MAX, is_public=True)
REPORTS = Key("reports/NAME", Report, "its status", lease=ALIVE, most=NODES_MAX, size=16_384)  # usually a few hundred
SERVERS = Key("servers/NAME", values.Servers, "its servers and certificates, while balancers differ", lease=ALIVE)
DRAINED = Key("drained/NAME", values.Drained, "its requests at drained backends",
              lease=ALIVE, most=NODES_MAX, is_public=True)
LIMITS = Key("limits/NAME", values.Use, "its use of shared rate limits", lease=ALIVE, most=NODES_MAX)
CLOCKS = Key("clocks/NAME", values.Clock, "its time, and what is left of each block and maintenance",
             lease=ALIVE, most=NODES_MAX, size=2**19, is_optional=True)
KNOWN = Key("known/NAME", values.Mark, "a balancer without a member", lease=24 * 3600.0, most=NODES_MAX, is_public=True)
TOLD = Key("notify/told", values.Told, "the problems that [`notify`](notify.md#in-a-cluster) has posted")
TURN = Key("notify/turn", bytes, "the sender's lock", lease=5.0)
DUTIES = Key("duties/DUTY", bytes,
             "the election for a [common task](../concepts/cluster.md#common-tasks); delete the oldest key to move it",
             lease=ALIVE, is_public=True)
COMPACTION = Key("compaction", values.Progress, "the compacted revision", is_public=True)
SESSIONS = Key("sessions", values.Sessions, "the secret of sticky and `oidc` cookies", protection=SEALED_SESSIONS)

CHANGES = Key("changes/POOL/BACKEND", values.Change, "a drain or weight; the names are percent-encoded",
              most=DECISIONS_MAX, size=_CHANGE_MAX, is_public=True)
DECISIONS = Key("decisions/KIND/POOL/NAME", values.Change, "a block or maintenance",
                most=DECISIONS_MAX, size=_CHANGE_MAX)
BACKENDS = Key("decisions/backend/POOL/NAME", values.Change, "an added backend", protection=SIGNED_BACKEND)
POSITION = Key("decisions/position", Position, "a number that rises with each decision; it reveals a restore")
DEPLOYMENTS = Key("decisions/deployment/POOL/", values.Change,
                  "the last [deployment](deployments.md#deployments-in-a-cluster)",
                  size=1024 * 1024, protection=SIGNED_DEPLOYMENT)
HISTORY = Key("history/ID", values.Recorded, "an entry of [`balancer history`](scope-and-history.md#history)",
              is_optional=True)
EARLIER_DEPLOYMENTS = Key("deploy/results/POOL", bytes, "a deployment of 0.10.0, until all balancers are upgraded",
                          is_optional=True, protection=Signed())
ORDERS = Key("deploy/orders/NAME/ID", values.Envelope, "an order of `deploy`, `config push` or `why`", lease=STALL_MAX,
             protection=SignedFields(values.Envelope, ("pool", "order", "sent"), covers_write=True))
ANSWERS = Key("deploy/answers/ID", values.Reply, "its answer", lease=STALL_MAX,
              protection=SignedFields(values.Reply, ("answer",)))  # signed for the key of its order

REVOKED = Key("revoked/NAME/ID", values.Mark, "a [revocation](cluster-token.md#revoking-a-credential)")
REVOCATIONS_KNOWN = Key("revocations-known/NAME", values.Count, "how many a balancer knows")
REGISTRIES = Key("registries/NAME", Registry,
                 "the prefixes that a balancer names in `backends_from`; delete it when you retire the balancer")
VOUCHERS = Key("vouchers/DIGEST", bytes, "an address was written with a credential; the last 4,096")
REGISTRATIONS = Key("PREFIX/NAME", bytes, "outside of `/balancer/`: a [registered backend](#registered-backends)",
                    root="", most=10_000, size=4096, is_public=True)

# A rotation renews in this order, because a balancer with only the new token reads these when their history changes.
TEXTS = Key("shared-texts/NAME/DIGEST", bytes, "a text of a [shared configuration](shared-configuration.md)",
            protection=SealedText(Purpose.SHARED))
SECRETS = Key("secrets/NAME", Secret, "a [secret](secrets.md)", protection=Sealed(Purpose.SECRETS))
VERSIONS = Key("shared/history/NAME", values.Versions, "their versions; `_secrets` has the digest of all secrets",
               most=32, protection=Signed())  # each balancer keeps the current text of every name
PUSH = Key("shared/push", bytes, "the text of the running push", lease=STALL_MAX, protection=SealedText(Purpose.SHARED))
SECRETS_PUSH = Key("shared/push", dict[str, Secret | None], "or its changes of secrets",
                   lease=STALL_MAX, protection=Sealed(Purpose.SECRETS))

PURGES = Key("cache/purges", values.Purges, "the latest purges")
PURGED = Key("cache/purged/NAME", values.Revision, "a balancer's last one", lease=ALIVE)
CERTIFICATES = Key("certificates/AUTHORITY/HOST", values.Certificate, "a certificate with its key; `_` stands for `*`",
                   protection=SEALED_CERTIFICATE)
CERTIFICATE_ORDERS = Key("certificate-orders/AUTHORITY/HOST", bytes, "the lock of its order", lease=30.0)
CHALLENGES = Key("challenges/TOKEN", values.ChallengeAnswer, "the answer to the CA",
                 lease=30.0, most=1000)  # a balancer orders one certificate at a time, so there are usually few
# fmt: on

TABLE: Final[tuple[Key[Any], ...]] = tuple(each for each in globals().values() if isinstance(each, Key))
