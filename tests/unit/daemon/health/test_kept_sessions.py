"""`drain --keep-sessions`: sessions stay at the drained backend until all of them have ended."""

from random import Random

from balancer.config import model
from balancer.config.model.sticky import Sticky
from balancer.daemon.health.standings import Standings
from balancer.daemon.messages.worker import BackendStates
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.registry import Sample

BACKENDS = tuple(model.Backend(name=name, host="127.0.0.1", port=port) for port, name in enumerate("ab", start=1))
CONFIG = model.Config(
    listeners=(),
    routes=(),
    pools=(model.Pool(name="p", sticky=Sticky(ends_after=60.0), backends=BACKENDS, outlier_detection=None),),
)


class Daemon:
    """The supervisor's part of a drain. `keeps` is whether the backend `a` keeps its sessions, as last sent to the
    workers.
    """

    def __init__(self) -> None:
        self.counted = Aggregate()
        self.told: list[BackendStates] = []
        self.in_flight = 0
        self.now = 0.0
        self.standings = Standings(
            send=lambda _, message: self.told.append(message),
            workers=lambda: [0],
            counted=self.counted,
            rng=Random(1),
            now=lambda: self.now,
            in_flight=lambda _: self.in_flight,
        )
        resolved = [
            model.ResolvedBackend(pool="p", name=one.name, host=one.host, address=(one.host, one.port, ""), slot=slot)
            for slot, one in enumerate(BACKENDS)
        ]
        self.standings.configure(CONFIG, resolved, starting=True)

    @property
    def keeps(self) -> bool:
        changes = [change for message in self.told for change in message.changes if change.slot == 0]
        return changes[-1].keeps_sessions

    def drain(self, *, keep: bool) -> None:
        self.standings.set_live("p", "a", drained=True, keeps_sessions=keep)

    def answer(self) -> None:
        """Count a response of the backend `a` to a client with a session."""
        self.counted.add(0, [Sample(metrics.SESSION_REQUESTS, ("p", "a", "kept"), [1.0])])

    def pass_time(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now += 1
            self.standings.tick()

    def state(self) -> tuple[str, bool]:
        (facts,) = self.standings.facts("p", "a", lambda _: self.in_flight)
        return facts.state.value, facts.keeps_sessions


def test_sessions_stay_while_their_clients_send_requests() -> None:
    daemon = Daemon()
    daemon.drain(keep=True)
    assert daemon.state() == ("draining", True)
    for _ in range(5):
        daemon.pass_time(50)
        daemon.answer()
    assert daemon.keeps
    daemon.pass_time(59)
    assert daemon.keeps
    daemon.pass_time(3)
    assert not daemon.keeps
    assert daemon.state() == ("drained", False)


def test_a_tunnel_keeps_its_session() -> None:
    daemon = Daemon()
    daemon.in_flight = 1
    daemon.drain(keep=True)
    daemon.pass_time(300)
    assert daemon.keeps
    daemon.in_flight = 0
    daemon.pass_time(62)
    assert not daemon.keeps


def test_a_plain_drain_ends_kept_sessions_and_a_reload_does_not_restart_them() -> None:
    daemon = Daemon()
    daemon.drain(keep=True)
    daemon.pass_time(70)
    assert not daemon.keeps
    daemon.drain(keep=True)  # a reload also makes this call
    assert not daemon.keeps
    daemon.standings.set_live("p", "a", drained=False)
    daemon.drain(keep=True)
    assert daemon.keeps
    daemon.drain(keep=False)
    assert not daemon.keeps
    assert daemon.state() == ("drained", False)
