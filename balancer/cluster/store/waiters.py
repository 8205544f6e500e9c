"""Claims that wait on this member for a lock or an election. They are checked after every applied entry.

The check uses the state exactly as that entry left it. So a claim never gets a lock after its key is gone. Also, no
change is missed between the lock request and the start of the wait.
"""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from balancer.cluster.store.key_space import KeySpace, bounds
from balancer.cluster.store.large_changes import LargeChanges
from balancer.cluster.store.locks import Claim, ClaimState, claim_state, first_revision
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.watch_index import prefix_end


class Verdict(NamedTuple):
    """The result for a claim whose wait has ended: its new state, and the revision at which the wait ended."""

    claim: Claim
    state: ClaimState
    revision: int


class Waiters:
    """The claims that callers wait for, grouped by the prefix of their keys."""

    def __init__(self) -> None:
        self._claims: dict[bytes, dict[Claim, None]] = {}
        self._lengths: Counter[int] = Counter()  # for each length, the number of prefixes in `_claims` that have it

    def __len__(self) -> int:
        return sum(map(len, self._claims.values()))

    def wait(self, space: KeySpace, claim: Claim, first: int | None = None) -> ClaimState:
        """Return `claim_state`. If it is WAITING, `applied` or `restored` will return a verdict."""
        now = claim_state(space, claim, first)
        if now is ClaimState.WAITING:
            if claim.prefix not in self._claims:
                self._claims[claim.prefix] = {}
                self._lengths[len(claim.prefix)] += 1
            self._claims[claim.prefix][claim] = None
        return now

    def give_up(self, claim: Claim) -> None:
        """Stop waiting for a verdict. This does not release the claim itself: see `locks.release`."""
        claims = self._claims.get(claim.prefix)
        if claims is None:
            return
        claims.pop(claim, None)
        if not claims:
            del self._claims[claim.prefix]
            length = len(claim.prefix)
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]

    def applied(self, space: KeySpace, changes: Changes) -> list[Verdict]:
        """Return the claims that stop waiting after an entry with these changes.

        A wait ends only when a key is deleted: the claim's own key, or a key that is before it in the queue. Finding
        the affected prefixes takes O(changes), or O(prefixes) for a large deletion. Each affected prefix then takes
        O(keys).
        """
        if not self._claims:
            return []
        if isinstance(changes, LargeChanges):
            concerned = {each: None for each in self._claims if changes.count(*bounds(each, prefix_end(each)))}
        else:
            concerned = {prefix: None for kv in changes if not kv.version for prefix in self._prefixes_of(kv.key)}
        return [verdict for prefix in concerned for verdict in self._judge(space, prefix)]

    def restored(self, space: KeySpace) -> list[Verdict]:
        """Return the claims that stop waiting after a snapshot has replaced the state."""
        return [verdict for prefix in list(self._claims) for verdict in self._judge(space, prefix)]

    def _prefixes_of(self, key: bytes) -> Iterator[bytes]:
        """Return the prefixes in `_claims` with which `key` begins.

        There may be several, because names can contain slashes. Trying every slash could be slow, because a key may
        have a million slashes. So the key is cut only at the lengths that occur in `_claims`.
        """
        return (prefix for length in self._lengths if (prefix := key[:length]) in self._claims)

    def _judge(self, space: KeySpace, prefix: bytes) -> list[Verdict]:
        first = first_revision(space, prefix)
        verdicts: list[Verdict] = []
        for claim in list(self._claims[prefix]):
            state = claim_state(space, claim, first)
            if state is not ClaimState.WAITING:
                verdicts.append(Verdict(claim, state, space.revision))
                self.give_up(claim)
        return verdicts
