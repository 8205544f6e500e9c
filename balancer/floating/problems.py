"""What is wrong with the floating address, as this machine sees it."""

from collections.abc import Iterator

from balancer.admin.problems import kinds
from balancer.admin.problems.kinds import Problem
from balancer.floating.messages import Settings, Sight


def problems_of(sight: Sight, settings: Settings) -> Iterator[Problem]:
    address, (_, port) = settings.addresses[0], settings.bind
    holders = sorted(each.name for each in sight.holders)
    open_port = f"Open UDP port {port} between the balancers, and give them the same token and `floating_address`."
    if sight.trouble:
        named = address if len(settings.addresses) == 1 else "all addresses"
        yield kinds.FLOATING_FAILED.problem(f"{settings.name} cannot take care of {named}: {sight.trouble}")
        if not sight.own.fitness.ready:  # the rest would be a consequence, or unknown
            return
    if sight.has_unheard_holder:
        text = f"another machine uses {address}, but its heartbeats do not arrive at {settings.name}"
        remedy = f"{open_port} If that machine is no balancer, stop its keepalived, or choose another address."
        kind = kinds.FLOATING_TWO_HOLDERS if holders else kinds.FLOATING_NO_SUCCESSOR
        yield kind.problem(text, remedy=remedy)
    elif len(holders) > 1:
        yield kinds.FLOATING_TWO_HOLDERS.problem(f"{' and '.join(holders)} hold {address}", remedy=open_port)
    elif not holders:
        yield kinds.FLOATING_NO_HOLDER.problem(f"no balancer holds {address}")
    elif not sight.holders[0].fitness.is_routed and not sight.trouble:
        text = f"the command has not yet routed {address} to {holders[0]}"
        yield kinds.FLOATING_NO_HOLDER.problem(text, remedy="Its output is in the log there. Try it there as `user`.")
    elif not sight.successors:
        text = f"no balancer is ready to take {address} from {holders[0]}"
        yield kinds.FLOATING_NO_SUCCESSOR.problem(text, remedy="" if sight.peers else f"Start another. {open_port}")
