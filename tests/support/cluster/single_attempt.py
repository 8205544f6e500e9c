"""Settings of a client that gives up after one attempt, however slow the machine is: `Coordination(url, **once())`."""

from itertools import count
from typing import Any


def once() -> dict[str, Any]:
    """Return the settings. The clock goes on by a third of the timeout at each look: a second attempt would be late."""
    return {"timeout": 60.0, "clock": count(0.0, 20.0).__next__}
