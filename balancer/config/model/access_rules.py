"""What the access rules of a listener and of its route demand together.

Invariant: a route can only narrow the lists of its listener, unless it lifts one of them by an explicit word. The
listener's `satisfy: any` lifts only rules of the listener.
"""

from typing import Final, NamedTuple

from balancer.config.model.listeners import Listener, LoginSettings, logins_of
from balancer.config.model.routes import Route

ALL: Final = "all"
_BARE: Final = Listener(name="", bind=())


class AddressLists(NamedTuple):
    """`allow` and `deny` of a listener or of a route."""

    allow: tuple[str, ...]
    deny: tuple[str, ...]

    @property
    def is_allowlist(self) -> bool:
        return bool(self.allow) and ALL not in self.allow

    @property
    def admits_strangers(self) -> bool:
        """Whether a client passes that is in none of the networks."""
        return ALL in self.allow or not (self.allow or ALL in self.deny)

    def demands(self) -> list[AddressLists]:
        """Return the allowlist and the bans apart, because a route can lift each. `deny: all` is part of the first."""
        allowlist = [] if self.admits_strangers else [AddressLists(self.allow, () if self.allow else (ALL,))]
        return [*allowlist, self.only_bans()] if any(entry != ALL for entry in self.deny) else allowlist

    def only_bans(self) -> AddressLists:
        """`allow` stays, because it has the exceptions from the bans."""
        return self if self.admits_strangers else AddressLists((*self.allow, ALL), self.deny)


class AccessRules(NamedTuple):
    """Each client must pass `required`. A client that also passes all of `sufficient`, if there are any, needs only
    `kept_logins` instead of `logins`.
    """

    required: list[AddressLists]
    sufficient: list[AddressLists]
    logins: list[LoginSettings]
    kept_logins: list[LoginSettings]


def access_rules(listener: Listener, route: Route) -> AccessRules:
    logins = logins_of(listener, route)
    required, sufficient = address_lists(listener, route, has_login=bool(logins))
    kept = logins_of(_BARE, route) if sufficient and route.satisfy is None else []
    return AccessRules(required, [] if kept == logins else sufficient, logins, kept)


def address_lists(
    listener: Listener, route: Route, *, has_login: bool
) -> tuple[list[AddressLists], list[AddressLists]]:
    """Return the lists that a client must pass, and those that spare it a login."""
    inherited, own = _inherited(listener, route), AddressLists(route.allow, route.deny)
    required, sufficient = [inherited, own], []
    if has_login and (route.satisfy or listener.satisfy) == "any":  # as in nginx, only `allow` replaces a login
        if listener.allow and "allow" not in route.lifted:
            if listener.satisfy == "any":
                required.remove(inherited)
                sufficient.append(inherited)
            elif not own.allow:  # the route can only mean the listener's `allow`
                required[0] = inherited.only_bans()
                sufficient.append(inherited)
        if own.allow:
            sufficient.append(own)
            if route.satisfy == "any":
                required.remove(own)
    return [each for each in dict.fromkeys(required) if each.demands()], list(dict.fromkeys(sufficient))


def _inherited(listener: Listener, route: Route) -> AddressLists:
    lists = AddressLists(listener.allow, () if "deny" in route.lifted else listener.deny)
    return lists.only_bans() if "allow" in route.lifted else lists


def knows_visitors(listener: Listener) -> bool:
    """Whether a proxy in front reports the address of each visitor. Otherwise all visitors of a cache look alike."""
    return bool(listener.trusted_proxies or listener.proxy_protocol)
