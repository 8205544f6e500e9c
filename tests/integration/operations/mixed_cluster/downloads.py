"""Slow downloads, which the balancers buffer in temporary files. They have the verdict of the witness."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import httpx

from tests.integration.operations.mixed_cluster import temporary_files
from tests.integration.operations.mixed_cluster.balancers import Balancer
from tests.integration.operations.mixed_cluster.clients import Witness
from tests.integration.operations.mixed_cluster.cluster_site import PANORAMA, Site
from tests.integration.operations.mixed_cluster.journal import Violation
from tests.integration.operations.mixed_cluster.shared_file import DOWNLOAD_PATH


class Downloader(Witness):
    name = "downloads"

    def download(self, seconds: float, wanted: int = len(PANORAMA)) -> None:
        """Read at the speed at which the whole body takes `seconds`, and leave after `wanted` bytes."""
        request = f"{self._balancer.name}: download over HTTP/{2 if self._http2 else 1}"
        sent = time.monotonic()
        try:
            with closing(self.ask(self._balancer, "GET", DOWNLOAD_PATH, stream=True)) as response:
                body = self._read_slowly(response, seconds, wanted)
        except httpx.TransportError as error:
            self._judge_loss(f"{request} from port {self.port}: {error!r}", sent)
            return
        if response.status_code != 200 or len(body) < wanted or not PANORAMA.startswith(body):
            self._journal.report(Violation.LOST_REQUEST, f"{request}: {response.status_code}, {len(body)} wrong bytes")
        elif len(body) < len(PANORAMA):
            self._journal.count("downloads: abandoned")
        else:
            self._journal.count("downloads: served")

    def _read_slowly(self, response: httpx.Response, seconds: float, wanted: int) -> bytearray:
        began = time.monotonic()
        body = bytearray()
        was_buffered = False
        for piece in response.iter_raw(256 * 1024):
            body += piece
            if wanted < len(PANORAMA) and len(body) >= wanted:
                break
            time.sleep(max(0.0, began + seconds * len(body) / len(PANORAMA) - time.monotonic()))
            if not was_buffered and temporary_files.open_at(self._balancer):
                was_buffered = True
                self._journal.count("downloads: seen with a temporary file")
        return body


def download_once(site: Site, rng: Random) -> None:
    with closing(Downloader(site, site.spared, rng, http2=False)) as client:
        client.download(seconds=3)


def download_everywhere(site: Site, rng: Random) -> None:
    """Two downloads at each balancer. A fifth of the clients leave early."""
    with ThreadPoolExecutor(2 * len(site.balancers)) as clients:
        for balancer in site.balancers:
            for http2 in (False, True):
                clients.submit(_download, site, balancer, Random(rng.random()), http2=http2)


def _download(site: Site, balancer: Balancer, rng: Random, *, http2: bool) -> None:
    wanted = rng.randrange(1, len(PANORAMA)) if rng.random() < 0.2 else len(PANORAMA)
    with site.journal.step(), closing(Downloader(site, balancer, rng, http2=http2)) as client:
        client.download(rng.uniform(3, 20), wanted)
