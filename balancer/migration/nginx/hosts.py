"""Determines which server of nginx gets the requests for a host if several servers have matching names.

nginx prefers an exact name, then the longest wildcard at the start, then the longest wildcard at the end, and then the
first regular expression. Requests for other hosts go to the default server. In our configuration, the first route that
matches is used. So servers with exact names come first. The default server comes last and has no condition for the
host.
"""

from balancer.migration.matching import apart, both
from balancer.migration.nginx.conditions import hosts
from balancer.migration.plan import Match

_NO_HOST = ("_", "", '""', "*")


def without_known(names: list[str], known: set[str]) -> list[str]:
    """Return the names that no earlier server has. `known` has the earlier names, and gets the new names too."""
    kept = [each for each in dict.fromkeys(names) if each not in _NO_HOST and each.lower() not in known]
    known.update(each.lower() for each in kept)
    return kept


def rank(name: str) -> tuple[int, int]:
    """Return a sort key that gives the order in which nginx prefers names. A server is ranked by its best name."""
    if name.startswith("~"):
        return 3, 0
    if name.endswith("*"):
        return 2, -len(name)
    return (1, -len(name.lstrip("*"))) if name.startswith(("*", ".")) else (0, 0)


def condition(names: list[str], later: list[str]) -> Match:
    """Return the condition for the hosts in `names`. Hosts for which nginx prefers a name in `later` are excluded."""
    found = hosts(names)
    taken = [other for other in later if any(_comes_first(other, name) for name in names)]
    return both(found, Match(excluded=[hosts(taken)])) if taken else found


def _comes_first(other: str, name: str) -> bool:
    """Whether there is a host that both names match, and for which nginx prefers the name `other`."""
    if other.startswith("~"):
        return name.startswith("~")
    return rank(other) < rank(name) and not apart(hosts([name]), hosts([other]))
