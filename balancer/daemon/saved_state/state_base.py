"""The directory below which the daemons of one account keep what must survive a reboot."""

import os
from collections.abc import Mapping
from pathlib import Path

SYSTEM = Path("/var/lib/balancer-state")  # /var/lib/balancer is the usual `data_dir` of a member


def base_folder(environ: Mapping[str, str], uid: int) -> Path:
    of_systemd = [Path(each) for each in environ.get("STATE_DIRECTORY", "").split(":") if os.path.isabs(each)]
    if of_systemd:
        return next((each for each in of_systemd if each.name == SYSTEM.name), of_systemd[0])
    if uid == 0:
        return SYSTEM
    if os.path.isabs(environ.get("XDG_STATE_HOME", "")):
        return Path(environ["XDG_STATE_HOME"], "balancer")
    home = environ.get("HOME") or os.path.expanduser("~")
    return Path(home, ".local/state/balancer") if os.path.isabs(home) else SYSTEM
