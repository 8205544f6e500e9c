"""Advice for a backend that is written as a `server` line of nginx or HAProxy, such as `10.0.0.1:80 weight=3`."""

import re
from typing import Final

_NUMBERS: Final = {"weight": "weight", "max_conns": "max_connections", "maxconn": "max_connections"}


def server_line_advice(address: str, line: str) -> str:
    """The mapping has only the values of `line`, so that it is safe to paste."""
    keys = {"address": f'"{address}"'}
    for option, number in re.findall(r"\s(\w+)[= ]([0-9]{1,9})\b", line):
        if option in _NUMBERS:
            keys[_NUMBERS[option]] = number
    words = line.replace(";", " ").split()
    if "backup" in words:
        keys["backup"] = "true"
    if "down" in words or "disabled" in words:
        keys["weight"] = "0"
    mapping = ", ".join(f"{name}: {value}" for name, value in keys.items())
    strategy = ", and give the pool strategy: weighted" if int(keys.get("weight", 1)) > 1 else ""
    return f"write a mapping, such as {{{mapping}}}{strategy}; checks, ejection and TLS are settings of the pool"
