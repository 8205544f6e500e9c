"""Prints the addresses of a daemon that has started. Scripts and tests read these lines to learn the ports."""

import sys
from collections.abc import Iterable


def print_addresses(listeners: Iterable[tuple[str, str]], member: str | None, admin: str) -> int:
    """Print the name and the URL of each listener, and the URLs of the member and the admin address. Return the number
    of addresses, not counting the admin address.
    """
    lines = [f"listening {listener} {url}" for listener, url in listeners]
    if member is not None:
        lines.append(f"coordination {member}")
    sys.stdout.write("\n".join([*lines, f"admin {admin}", ""]))
    return len(lines)
