"""What the gates and the function of a route have found out about a request."""

from collections.abc import Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from balancer.proxy.upstream.pool_plan import Destination
from balancer.routing.edits import RouteEdits

if TYPE_CHECKING:
    from balancer.proxy.logins.identities import Identity

type Change = Callable[[RouteEdits], RouteEdits]


class Decided:
    """What the function of a route has decided. Without `destination`, the action of the route chooses the pool."""

    __slots__ = ("destination", "values")

    def __init__(self, destination: Destination | None, values: dict[str, bytes]) -> None:
        self.destination = destination
        self.values = values

    def digest(self) -> bytes:
        """Return a text of fixed length for the keys of the cache."""
        pool = [] if self.destination is None else [self.destination.pool.name, repr(self.destination.pool.host)]
        text = repr(pool) + repr(sorted(self.values.items()))
        return blake2b(text.encode(), digest_size=16).hexdigest().encode("ascii")


class Admission:
    """The results of logins and functions. It never changes, so all other requests share ANONYMOUS.

    - `user` is the name of the logged-in user, and can be empty. It is None if no gate has accepted a login.
    - `identity` is what a token or a session has proved.
    - `changes` are the header changes that gates ask for.
    - `decided` is None until the function of the route has let the request go on.
    """

    __slots__ = ("changes", "decided", "identity", "user")

    def __init__(
        self, user: bytes | None, identity: Identity | None, changes: tuple[Change, ...], decided: Decided | None
    ) -> None:
        self.user: Final = user
        self.identity: Final = identity
        self.changes: Final = changes
        self.decided: Final = decided

    def with_login(self, user: bytes, identity: Identity | None) -> Admission:
        """The user of a token stays if a later login names none."""
        identity = identity or self.identity
        if not user and identity is not None:
            user = identity.user
        return Admission(user, identity, self.changes, self.decided)

    def with_changes(self, changes: tuple[Change, ...]) -> Admission:
        return Admission(self.user, self.identity, changes, self.decided)

    def with_decision(self, decided: Decided | None) -> Admission:
        return Admission(self.user, self.identity, self.changes, decided)

    def function_values(self) -> dict[str, bytes] | None:
        return None if self.decided is None else self.decided.values

    def changed(self, edits: RouteEdits) -> RouteEdits:
        for change in self.changes:
            edits = change(edits)
        return edits


ANONYMOUS: Final = Admission(None, None, (), None)
