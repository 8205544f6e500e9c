"""Reads the text of a file of networks: one in each line, and comments after `#` or `;`."""

import re
from itertools import islice
from typing import Final

from balancer.config.schema.scalars import shown
from balancer.protocols.http1.network_table import Network, parse_network

# In all files together. Each process has a copy of the tables, with up to 36 bytes for a network.
NETWORKS_MAX: Final = 500_000
_ENTRY: Final = re.compile(r"^[^\S\n]*+([^\s#;][^\n#;]*)", re.MULTILINE)


def entries_in(text: str) -> list[str]:
    return [entry.rstrip() for entry in _ENTRY.findall(text.replace("\ufeff", ""))]


def parse_networks(text: str, name: str) -> list[Network]:
    """Raises ValueError, which has the file's `name` and the first invalid line."""
    text = text.replace("\ufeff", "")  # joined files have byte-order marks in the middle
    if text.count("\n") >= NETWORKS_MAX and any(islice(_ENTRY.finditer(text), NETWORKS_MAX, None)):
        raise ValueError(f"{name} has more than {NETWORKS_MAX:,} networks; join neighbours into larger networks")
    networks = []
    for found in _ENTRY.finditer(text):
        entry = found[1].rstrip()
        try:
            networks.append(parse_network(entry))
        except ValueError:
            line = text.count("\n", 0, found.start()) + 1
            advice = "write one address or network in each line, such as 10.0.0.0/8, and # before a comment"
            raise ValueError(f"{name}:{line}: {shown(entry)} is not a network; {advice}") from None
        if found.end() == len(text) and _looks_cut(entry):
            line = text.count("\n") + 1
            raise ValueError(f"{name}:{line}: {shown(entry)} looks cut off; complete it, or end it with a newline")
    return networks


def _looks_cut(entry: str) -> bool:
    """Whether the prefix length seems to have lost a digit. 10.0.0.0/16 then covers half of all addresses."""
    version, start, length = parse_network(entry)
    longest_cut = 3 if version == 4 else 12  # of /32 and /128
    address = parse_network(entry.partition("/")[0])[1]
    return 0 < length <= longest_cut and address != start
