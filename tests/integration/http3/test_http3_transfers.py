"""Large bodies on bad networks, with two workers."""

import hashlib
import math
from collections.abc import Iterator

import pytest

from tests.support.clients.curl_http3 import CurlHttp3
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.http3_site import configuration
from tests.support.daemons.queries import metric
from tests.support.network.lossy_nat import LossyNat
from tests.support.network.quic_site import needs_http3
from tests.support.origins.echo_origin import PERIOD, pattern, running_origins
from tests.support.running.tiers import scaled

pytestmark = [needs_http3, pytest.mark.timeout(1200)]
HANDSHAKES = 'balancer_http3_handshakes_total.*result="completed".*'


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with running_origins(1) as (origin,):
        file = configuration(origin, 2)
        with Daemon(file, tmp_path_factory.mktemp("transfers")) as running:
            yield running
            assert "Traceback" not in running.stderr


@pytest.mark.parametrize("mebibytes", [3, pytest.param(scaled(20), marks=pytest.mark.full)])
@pytest.mark.parametrize(("loss", "moves"), [(0.02, 0), (0, 8), (0.02, 8)], ids=["loss", "moves", "both"])
def test_an_upload_and_a_download_arrive_whole(daemon: Daemon, loss: float, moves: int, mebibytes: int) -> None:
    body = pattern(0, PERIOD) * mebibytes
    digest, before = hashlib.sha256(body).hexdigest(), metric(daemon, HANDSHAKES)
    move_every = 2 * len(body) / (moves + 1) if moves else math.inf
    with (
        LossyNat(daemon.address("web"), loss, move_every) as nat,
        CurlHttp3(nat.port, seconds=120 + 10 * mebibytes) as client,
    ):
        answer = client.request(f"/?size={len(body)}", "POST", body=body)
    assert (client.error, answer.status) == ("", 200)
    assert answer.field("x-echo-digest") == hashlib.sha256(answer.body).hexdigest() == digest
    assert (nat.moves >= moves, nat.lost > 0) == (True, loss > 0)
    assert metric(daemon, HANDSHAKES) == before + 1
