"""Describes which pool of a `split` by weights gets a request."""

from collections.abc import Sequence

from balancer.config import model
from balancer.diagnosis.explaining.case import Case
from balancer.diagnosis.explaining.field_changes import NEW_ID
from balancer.proxy.upstream.queue_keys import client_of, key_text
from balancer.proxy.upstream.split_pins import SplitPins
from balancer.routing.shares import for_key
from balancer.routing.values import RequestValues


def chosen_share(
    action: model.SharesAction, groups: Sequence[str], case: Case, request: RequestValues
) -> tuple[str, str]:
    """Return the pool and a text about the choice. If nothing binds the request, return the heaviest usable pool."""
    usable = [name for name in action.serving if case.backends(name).unavailable(request) is None] or action.serving
    parts = [action.text]
    parts += [f"the pool {name} has no usable backend" for name in action.serving if name not in usable]
    key = b"" if action.by is None else client_of(key_text(action.by, groups), request)
    homes = SplitPins(action).narrow(
        request.head, [name for name in usable if case.backends(name).has_session(request)]
    )
    usable = list(homes) or usable
    pool = usable[0]
    if len(homes) == 1:
        parts.append(f"the request has a sticky session, so the pool {pool} gets it")
    elif len(usable) == 1:
        parts.append(f"the pool {pool} gets the request")
    elif key and NEW_ID not in key:
        pool = usable[for_key(key, [name.encode() for name in usable], [action.weights[name] for name in usable])]
        parts.append(f"{action.by} decides, so the pool {pool} gets the request")
    else:
        if action.by is not None:
            parts.append(f"{action.by} is {'new for each' if key else 'empty for this'} request")
        parts.append(f"each request is assigned alone, and the rest shows the pool {pool}")
    return pool, "; ".join(parts)
