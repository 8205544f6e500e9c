"""Translates listeners whose address is a host name, such as `bind haproxy:80`. Our `bind` takes only IP addresses.

Invariant: such a listener gets no more clients than before. The name may belong to a private network, so the listener
gets a loopback address until the user decides.
"""

import re
from typing import Final

from balancer.migration.plan import Loss, Place, Plan

_NAMED: Final = re.compile(r"(?!unix:)([\w.-]*[A-Za-z][\w.-]*):(\d+)", re.ASCII)


def replace_named_binds(plan: Plan) -> None:
    addresses: dict[str, str] = {}  # each name gets its own, because two names can use the same port
    for listener in (*plan.listeners, *plan.streams):
        for index, text in enumerate(listener.bind):
            if found := _NAMED.fullmatch(text):
                address = addresses.setdefault(found[1], f"127.0.0.{len(addresses) + 1}")
                listener.bind[index] = f"{address}:{found[2]}"
                advice = f"only this machine can connect; write the address of {found[1]} into `bind`, or 0.0.0.0"
                listener.notes.append(f"{text}: {advice}.")
                plan.omit(listener.place or Place(plan.product, 0), advice, Loss.BROKEN)
