"""Logins by another service, as plain structures."""

from msgspec.structs import replace

from balancer.config.model.base import Struct
from balancer.config.model.headers import HeaderEdits


class ForwardAuth(Struct, frozen=True, kw_only=True):
    """The service that decides about each request. If `pool` is None, no service decides.

    `copy_headers` has the header fields that are copied from the answer of the service to the backend. An item is the
    name of a field, or `FROM>TO` to rename the field FROM to TO.

    `later` has the services that must agree after this one. Read `chain` to get all of them.
    """

    pool: str | None = None
    path: str = "/"
    copy_headers: tuple[str, ...] = ()
    user: str | None = None  # the field with the user name; None means the first field in `copy_headers`
    sign_in: str | None = None
    headers: HeaderEdits = HeaderEdits()
    timeout: float = 10.0
    later: tuple[ForwardAuth, ...] = ()

    @property
    def chain(self) -> tuple[ForwardAuth, ...]:
        """All services, in the order in which they are asked."""
        return () if self.pool is None else (self, *self.later)

    @property
    def pools(self) -> list[str]:
        return [service.pool for service in self.chain if service.pool is not None]

    @property
    def copied(self) -> list[str]:
        """The names of the fields that any of the services may set for backends."""
        names = (name.rpartition(">")[2] for service in self.chain for name in service.copy_headers)
        return list({name.lower(): name for name in names}.values())

    @property
    def user_position(self) -> int:
        """The position in `chain` of the service that names the user. It never depends on the answers."""
        explicit = [position for position, service in enumerate(self.chain) if service.user is not None]
        copying = [position for position, service in enumerate(self.chain) if service.copy_headers]
        return (explicit or copying or [0])[0]

    @property
    def question(self) -> tuple[str | None, str, HeaderEdits]:
        """What the verdict of this one service depends on."""
        return self.pool, self.path, self.headers

    def after(self, earlier: ForwardAuth) -> ForwardAuth:
        """Return a chain of the services of `earlier` and of these. A service that both have is asked only here.

        If one of these services names the user, it still does.
        """
        own = [replace(service, later=()) for service in self.chain]
        asked = [service.question for service in own]
        first = [replace(service, later=()) for service in earlier.chain if service.question not in asked]
        if not first:
            return self
        naming = own[self.user_position]
        if naming.user is not None or naming.copy_headers:
            first = [replace(service, user=None) for service in first]
            own[self.user_position] = replace(naming, user=naming.user or naming.copy_headers[0].partition(">")[0])
        return replace(first[0], later=(*first[1:], *own))
