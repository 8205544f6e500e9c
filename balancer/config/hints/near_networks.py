"""Advice for network notations such as `10.0.0.*`. Other products accept them, but this balancer does not."""

import ipaddress
import re
from typing import Final

from balancer.config.hints.file_names import is_file_name

_WORDS: Final = {
    "localhost": '[127.0.0.0/8, "::1"]',
    # Caddy's name for these networks
    "private_ranges": '[10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 127.0.0.0/8, "fd00::/8", "::1"]',
}
_WILDCARD: Final = re.compile(r"((?:[0-9]{1,3}\.){1,3})(?:\*\.?){1,3}", re.ASCII)
_RANGE: Final = re.compile(r"([0-9a-f.:]+) ?- ?([0-9a-f.:]+)", re.ASCII | re.IGNORECASE)
_RANGE_MAX: Final = 4  # a longer list would not fit into a message
_EXAMPLE: Final = "write an address or a network, such as 10.0.0.0/8"


def network_advice(text: str) -> str:
    if text.lower() in _WORDS:
        return f"write {_WORDS[text.lower()]}"
    parts = [part for part in re.split(r"[\s,;]+", text) if part]
    if all(map(_is_network, parts)) and parts:
        return f"write {_listed(parts)}"
    if wildcard := _WILDCARD.fullmatch(text):
        numbers = wildcard[1].rstrip(".").split(".")
        near = f"{'.'.join([*numbers, '0', '0', '0'][:4])}/{8 * len(numbers)}"
        return f"write {near}" if _is_network(near) else _EXAMPLE
    if found := _RANGE.fullmatch(text):
        return _of_range(found[1], found[2])
    if is_file_name(text) or (text.startswith("/") and not text[1:2].isdigit()):
        return f"write {{file: {text.removeprefix('file:')}}} in allow, deny, match.client or trusted_proxies"
    if re.search(r"[a-z]\.|\.[a-z]", text.lower()) and "/" not in text:
        return f"{_EXAMPLE}, because host names are not looked up here"
    return _EXAMPLE


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text)
    except ValueError:
        return False
    return True


def _of_range(first: str, last: str) -> str:
    """Return advice for a range of addresses: the list of networks that together contain exactly these addresses."""
    try:
        networks = ipaddress.summarize_address_range(ipaddress.ip_address(first), ipaddress.ip_address(last))
        found = [str(network) for _, network in zip(range(_RANGE_MAX + 1), networks, strict=False)]
    except ValueError, TypeError:  # `first` is greater than `last`, or the two have different IP versions
        return _EXAMPLE
    if len(found) > _RANGE_MAX:
        return "write its networks, such as 10.0.0.0/8"
    return f"write {_listed(found)}"


def _listed(networks: list[str]) -> str:
    quoted = [f'"{network}"' if ":" in network else network for network in networks]
    return quoted[0] if len(quoted) == 1 else f"a list: [{', '.join(quoted)}]"
