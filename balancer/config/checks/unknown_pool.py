"""The message for an unknown pool. Users often write an address instead, because other products expect an address."""

import re
from collections.abc import Collection
from typing import Final

from balancer.config.schema.addresses import SCHEMES
from balancer.config.schema.fields import did_you_mean
from balancer.config.schema.scalars import shown

_ADDRESS: Final = re.compile(
    r"(?:(https?|tcp|h2c?|grpcs?)://)?(\[[0-9a-f:.]+\]|[\w.-]+)(:[0-9]{1,5})?(?:/.*)?", re.ASCII | re.IGNORECASE
)


def no_such_pool(name: str, pools: Collection[str]) -> str:
    problem = f"there is no pool {shown(name)}"
    found = _ADDRESS.fullmatch(name)
    if found is not None and (found[1] or found[3]):
        port, keys = SCHEMES.get((found[1] or "").lower(), (80, ()))
        address = found[2] + (found[3] or f":{port}")
        backends = f'backends: ["{address}"]'
        pool = f"app: {{{', '.join((backends, *keys))}}}"
        return f"{problem}; add one with this address to `pools`, such as {pool}, and write app here"
    return f"{problem}; {did_you_mean(name, pools) if pools else 'add it to `pools`'}"
