"""Translates rules that accept or refuse networks. In nginx and HAProxy, the first matching rule decides."""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network

from msgspec.structs import replace

from balancer.config.model.network_lists import FILE, is_file
from balancer.migration.conditions import Condition, all_of, any_of, opposite
from balancer.migration.matching import given
from balancer.migration.plan import Plan
from balancer.migration.units import present

type Network = IPv4Network | IPv6Network
type Decision = tuple[bool, Condition]
"""Whether a rule accepts clients, and the condition for the clients to which it applies."""


def refusing(conditions: Sequence[Condition], plan: Plan) -> dict[str, list[str]]:
    """Like `by_client`, for rules that only refuse, and whose conditions may name files.

    A file can get any network later. So it stays a file only if the rules amount to one list, of `allow` or `deny`.
    """
    named = {written_network(each) for when in conditions for each in networks(when)}
    made = by_client([[(False, when) for when in conditions]])
    if not any(map(is_file, named)):
        return made
    signs = {sign for when in conditions for sign in _signs(when, is_negated=False)}
    others = any(holds(when, "all") for when in conditions)
    if len(signs) == 1 and all(any(holds(when, each) for when in conditions) != others for each in named):
        return made
    return by_client([[(False, with_copies(when, plan)) for when in conditions]])


def _signs(when: Condition, *, is_negated: bool) -> Iterator[bool]:
    """Yield for each list of networks whether it is negated."""
    if isinstance(when, bool):
        return
    if when.client:
        yield is_negated
    for each in when.any:
        yield from _signs(each, is_negated=is_negated)
    for each in when.excluded:
        yield from _signs(each, is_negated=not is_negated)


def with_copies(when: Condition, plan: Plan) -> Condition:
    """Replace each file by its present networks, with a note."""
    if isinstance(when, bool):
        return when
    for entry in filter(is_file, when.client):
        plan.note_copy(entry.removeprefix(FILE))
    client = [network for entry in when.client for network in plan.network_files.get(entry, [entry])]
    if when.client and not client:
        return False
    made: Condition = replace(when, client=client, any=[], excluded=[])
    if when.any:
        made = all_of(made, any_of([with_copies(each, plan) for each in when.any]))
    for each in when.excluded:
        made = all_of(made, opposite(with_copies(each, plan)))
    return made


def by_client(lists: Sequence[Iterable[Decision]]) -> dict[str, list[str]]:
    """Return the keys `allow` and `deny` of our configuration.

    A client is accepted only if every list in `lists` accepts it. The conditions in the lists must test only the
    address of the client.

    Two networks either have no address in common, or one contains the other. So it is enough to evaluate the rules once
    for each network that they name, and once for all other clients (`all`). In our configuration, the most specific
    network decides.
    """

    def passes(client: str) -> bool:
        return all(next((accepts for accepts, when in rules if holds(when, client)), True) for rules in lists)

    mentioned = [network for rules in lists for _, when in rules for network in networks(when)]
    verdicts = {each: passes(each) for each in (*mentioned, "all")}
    found: dict[bool, list[str]] = {True: [], False: []}
    for each, verdict in verdicts.items():
        around = [other for other in verdicts if other != each and _within(each, other)]
        nearest = next((other for other in around if all(_within(other, further) for further in around)), "all")
        if verdict != verdicts[nearest]:
            found[verdict].append(written_network(each))
    if not verdicts["all"] and not found[True]:
        return {"deny": ["all"]}
    others = ["all"] if verdicts["all"] and found[True] else []
    return present(allow=found[True] + others, deny=found[False])


def tests_only_clients(when: Condition) -> bool:
    if isinstance(when, bool):
        return True
    inner = when.any + when.excluded
    return given(when).keys() <= {"client", "any", "excluded"} and all(map(tests_only_clients, inner))


def networks(when: Condition) -> list[str]:
    if isinstance(when, bool):
        return []
    return [*when.client, *(network for each in when.any + when.excluded for network in networks(each))]


def holds(when: Condition, client: str) -> bool:
    """Whether `when` is true for the network `client`. Smaller networks inside it are tested separately."""
    if isinstance(when, bool):
        return when
    here = not when.client or any(_within(client, network) for network in when.client)
    inner = not when.any or any(holds(each, client) for each in when.any)
    return here and inner and not any(holds(each, client) for each in when.excluded)


def _within(client: str, network: str) -> bool:
    inner, outer = _network(client), _network(network)
    if inner is None or outer is None:
        return client == network
    return inner.network_address in outer and inner.prefixlen >= outer.prefixlen


def _network(client: str) -> Network | None:
    try:
        return ip_network(client, strict=False)
    except ValueError:
        return None


def written_network(client: str) -> str:
    """Return a network as our configuration accepts it: 10.0.0.0/8 for 10.0.0.7/8. Other texts stay as they are."""
    network = _network(client)
    if network is None:
        return "unix" if client == "unix:" else client
    return str(network.network_address) if network.num_addresses == 1 else str(network)


def written_entry(entry: str) -> str | dict[str, str]:
    return {"file": entry.removeprefix(FILE)} if is_file(entry) else written_network(entry)
