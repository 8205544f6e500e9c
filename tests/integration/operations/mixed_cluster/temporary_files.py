"""The verdict that no temporary file is left. The files have no names, so it also looks at descriptors."""

import os
import re
import time
from contextlib import suppress
from pathlib import Path

from tests.integration.operations.mixed_cluster.balancers import PATIENCE, Balancer
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.journal import Violation

_USED_SPACE = re.compile(r"^balancer_buffer_space_used_bytes [1-9].*", re.MULTILINE)


def open_at(balancer: Balancer) -> list[str]:
    files = []
    for pid, role in balancer.processes().items():
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # the process has ended
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(FileNotFoundError):
                    target = os.readlink(descriptor)
                    if target.startswith(f"{balancer.temporary_folder}/"):
                        files.append(f"the {role} {pid} holds {target}")
    return files


def check(site: Site, patience: float = PATIENCE) -> None:
    """Call this when no download is running."""
    deadline = time.monotonic() + patience
    for balancer in site.balancers:
        while leftovers := _leftovers(balancer):
            if time.monotonic() >= deadline:
                site.journal.report(Violation.LEFTOVER_FILE, f"{balancer.name}: {leftovers}")
                break
            time.sleep(0.5)


def _leftovers(balancer: Balancer) -> list[str]:
    metric = balancer.admin.get("/metrics", params={"name[]": "balancer_buffer_space_used_bytes"}).raise_for_status()
    return [*os.listdir(balancer.temporary_folder), *open_at(balancer), *_USED_SPACE.findall(metric.text)]
