"""The verdict that all balancers use one configuration: the stored shared text, and the last edit of their files."""

import time
from contextlib import closing

import httpx

from balancer.client import CoordinationError, blocking
from balancer.fleet.keys import PUSH
from tests.integration.operations.mixed_cluster import shared_file, site_file
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, TOKEN, Balancer
from tests.integration.operations.mixed_cluster.clients import Browser
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.journal import Violation


def stored_edition(site: Site) -> str:
    """Wait until no push is running, and return the edition of the current version."""
    deadline = time.monotonic() + 2 * PATIENCE
    while time.monotonic() < deadline:
        if _no_push_runs(site):
            shared = site.shared_version()
            if not shared["note"]:  # with a note, it is only the version that this balancer has seen last
                return shared_file.edition_in(shared["text"])
        time.sleep(0.5)
    raise AssertionError("a push does not end, or the cluster does not answer")


def _no_push_runs(site: Site) -> bool:
    try:
        with blocking.Coordination(
            f"http://127.0.0.1:{site.spared.client_port}", user="root", password=TOKEN
        ) as client:
            return client.get(PUSH.prefix) is None
    except CoordinationError:
        return False


def check(site: Site, edition: str, patience: float = PATIENCE) -> None:
    """A balancer may need some time, because it is restarting or has lost the cluster."""
    deadline = time.monotonic() + patience
    for balancer in site.balancers:
        while difference := _difference(site, balancer, edition):
            if time.monotonic() >= deadline:
                site.journal.report(Violation.DIFFERENT_CONFIGURATION, f"{balancer.name}: {difference}")
                break
            time.sleep(1)
    site.journal.count("configurations: compared")


def _difference(site: Site, balancer: Balancer, edition: str) -> str:
    expected = {
        shared_file.EDITION_PATH: edition,
        site_file.FINGERPRINT_PATH: site_file.fingerprint(site.shop, site.search),
    }
    for _ in range(site.workers[balancer.name] ** 2):  # the kernel picks the worker of each connection
        with closing(Browser()) as browser:
            for path, body in expected.items():
                try:
                    response = browser.ask(balancer, "GET", path)
                except httpx.TransportError as error:
                    return f"{path}: {error!r}"
                if response.text != body:
                    return f"{path} is {response.text[:80]!r}, not {body!r}"
    return ""
