"""What each measurement of proxies starts with: two cores, a folder, a certificate and an origin."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from loadtest.harness.builds import CHECKOUT, Build, build_of
from loadtest.harness.certificate import make_certificate
from loadtest.harness.load import LOAD_CORE, PROXY_CORE
from loadtest.harness.origin import running_origin
from loadtest.harness.processes import RunError
from loadtest.harness.proxies import OURS, Site, running_proxy


@contextmanager
def running_site(balancer: tuple[str, ...] = CHECKOUT, origin_core: int | None = LOAD_CORE) -> Iterator[Site]:
    """Start the origin, on any core if `origin_core` is None. On leaving, it is ended and the folder is removed.

    Raises RunError.
    """
    missing = {PROXY_CORE, LOAD_CORE} - os.sched_getaffinity(0)
    if missing:
        raise RunError(f"two cores are needed, one for the proxy, one for the load; not ours to use: {sorted(missing)}")
    folder = Path(tempfile.mkdtemp(prefix="loadtest-"))
    try:
        cert, key = make_certificate(folder)
        with running_origin(folder, origin_core) as origin:
            yield Site(origin, cert, key, folder, PROXY_CORE, balancer)
    finally:
        shutil.rmtree(folder)


@contextmanager
def with_own_origin(site: Site) -> Iterator[Site]:
    """The site with a further origin, which counts the requests of one proxy alone."""
    folder = Path(tempfile.mkdtemp(dir=site.folder))
    with running_origin(folder, None if site.core is None else LOAD_CORE) as origin:
        yield replace(site, origin=origin)


def build_at(site: Site) -> Build:
    """Start the balancer once, to learn what is measured."""
    with running_proxy(OURS, site) as proxy:
        return build_of(site.balancer, proxy.pid)
