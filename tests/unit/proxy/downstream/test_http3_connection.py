"""When an ending connection of HTTP/3 sends its GOAWAY."""

import math

import pytest

from balancer.proxy.downstream import http3_connection
from balancer.proxy.downstream.http2_connection import ANNOUNCED, LEAVING, MOST_PRESSED, SETTLING, SETTLING_SECONDS


class SteadyClient(http3_connection.Http3Connection):
    """The client sends at a fixed rate, and all requests that are not held back are answered at once."""

    _activity = None

    def __init__(self) -> None:
        self._state, self._pause_due, self._max_streams, self._later = LEAVING, 0.0, 100, {}
        self.now, self.held, self.latest = 0.0, 0.0, math.inf

    @property
    def _open_streams(self):
        return self.held

    def _look_later(self, latest):
        self.latest = latest

    def _release_waiting(self):
        self._state = LEAVING

    def _announce(self, now):
        self._state = ANNOUNCED


@pytest.mark.parametrize("per_second", [10, 50, 67, 100, 400])
def test_a_client_that_never_pauses_is_held_back_only_once(per_second: int, monkeypatch: pytest.MonkeyPatch) -> None:
    client, waited = SteadyClient(), 0.0
    monkeypatch.setattr(http3_connection, "monotonic", lambda: client.now)
    while client._state != ANNOUNCED:
        client.now += SETTLING_SECONDS
        is_held = client._state == SETTLING
        client.held = client.held + per_second * SETTLING_SECONDS if is_held else 0
        waited += is_held * SETTLING_SECONDS
        client._look_for_pause((0, 0, 0), client.latest)
    assert 0 < waited <= MOST_PRESSED
    assert client.held < 100
