"""The same faults under three sets of settings, because a line of configuration can matter more than the proxy."""

from loadtest.resilience.capacity import troubles
from loadtest.resilience.capacity.conditions import Condition

_FAULTS = {
    "hangs": ("hangs", troubles.at(slice(1), troubles.hang)),
    "slow": (f"needs {troubles.SLOWED_SECONDS:g} s", troubles.first_turns_slow),
    "flaps": ("alternates between 503 and 200", troubles.first_flaps),
}
_SETTINGS = {
    "defaults": "defaults (round robin)",
    "tuned": "least connections, health checks, retries",
    "timeout": "least connections, health checks, retries, 1 s timeout",
}

BY_SETTINGS = tuple(
    Condition(
        name=f"{fault} {settings}",
        what=f"One of three backends {symptom}: {description}",
        trouble=trouble,
        backends=3,
        work_seconds=0.05,
        rate=20,
        seconds=24,
        tuned=settings != "defaults",
        checks=settings != "defaults",
        peers_retry=settings != "defaults",
        short_timeout=settings == "timeout",
    )
    for fault, (symptom, trouble) in _FAULTS.items()
    for settings, description in _SETTINGS.items()
)
