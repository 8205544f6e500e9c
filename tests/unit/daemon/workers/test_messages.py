"""Every message can be sent between two processes, and no message can be confused with another one."""

import msgspec

from balancer.config.model import (
    Backend,
    Bind,
    Certificate,
    Config,
    Listener,
    ListenerTls,
    Log,
    Match,
    Pool,
    PoolAction,
    Provider,
    RedirectAction,
    ResolvedBackend,
    RespondAction,
    Route,
    SplitAction,
)
from balancer.daemon.messages import worker as messages
from balancer.health.standing import HealthState, Standing
from balancer.protocols.logins import messages as logins
from balancer.telemetry.registry import Sample
from tests.support.running.rows import failing

BIND = Bind(host="127.0.0.1", port=8080)
CONFIG = Config(
    workers=3,
    log=Log(access="off"),
    shutdown_delay=0.25,
    listeners=(
        Listener(
            name="web",
            bind=(BIND, Bind(path="/run/x.sock", mode=0o600)),
            tls=ListenerTls(certificates=(Certificate(cert="a.pem", key="a.key"),)),
            routes=("a", "b", "c", "d"),
        ),
    ),
    routes=(
        Route(name="a", match=Match(hosts=("x",), headers={"a": "b"}), action=PoolAction(pool="p"), timeout=None),
        Route(name="b", action=SplitAction(read="p", write="q")),
        Route(name="c", action=RedirectAction(to="/x")),
        Route(name="d", action=RespondAction(body="ü")),
    ),
    pools=(Pool(name="p", backends=(Backend(name="b", host="h", port=1, max_connections=None),)),),
)
BACKENDS = (ResolvedBackend(pool="p", name="b", host="h", address=("10.0.0.1", 1, ""), slot=7),)

PROVIDER = Provider(issuer="https://id.example")
MESSAGES: list[messages.Message] = [
    messages.Hello(1, 2, 3),
    messages.Ready(1),
    messages.Prepare(1, CONFIG, BACKENDS, {"a.pem": b"\0\xff", "a.key": b""}),
    messages.Prepared(1),
    messages.Refused(("one", "two")),
    messages.Commit(1),
    messages.ReplaceNetworks({"banned.txt": bytes(8)}),
    messages.Abort(1),
    messages.Done(),
    messages.BackendStates(
        4, (Standing(1, HealthState.UP, 3), Standing(2, HealthState.UP, 0, 0.5, drained=True)), ("web",)
    ),
    messages.Outcomes((messages.Failure(1, "upstream_reset", 7),), (messages.Successes(1, 2, 0.5),)),
    messages.SharedLimitUse({2**63: 10**9}),
    messages.PullCounters(),
    messages.Counters([Sample("f", ("a", "b"), [1.0, 2.5])]),
    messages.Listen((messages.ListenOn(1, "web", BIND),)),
    messages.Unlisten((1, 2)),
    messages.ListenHttp3(1, "web", b"secret"),
    messages.UnlistenHttp3(1),
    messages.ReopenLogs(),
    messages.LogLevel("debug"),
    messages.Drain("finish", 30.0, 60.0),
    messages.EndTunnels(frozenset({3, 5})),
    messages.ChallengeAnswers({"token": "token.key"}, {"a.example": "PEM"}),
    messages.Restrict({"192.0.2.0/24": 1.5}, {"shop": 2.5}),
    messages.SessionTickets(b"\0" * 32),
    messages.UseCache(1),
    messages.PredecessorLoads({3: 2}),
    messages.PreparePools(2, (Pool(name="app", backends=()),), ()),
    logins.WantProvider(PROVIDER, renew=True),
    logins.ProviderState(PROVIDER, b"{}", "https://id.example/login"),
    logins.RedeemCode(PROVIDER, "shop", "code", "verifier", "https://shop.example/back", ("sub",)),
    logins.Redeemed("token", b"{}"),
    logins.LoginReport(PROVIDER, "shop", "began", "https://shop.example/back"),
    messages.Ping(),
    messages.Pong(0.5, 12.25, 3),
]


def test_each_message_is_decoded_as_it_was_encoded() -> None:
    def check(message: messages.Message) -> None:
        data = msgspec.msgpack.encode(message)
        assert msgspec.msgpack.decode(data, type=messages.Message) == message

    assert failing(check, MESSAGES) == []


def test_the_samples_contain_every_kind_of_message() -> None:
    assert {type(message) for message in MESSAGES} == set(messages.Message.__args__)


def test_a_worker_reads_its_orders_from_its_command_line() -> None:
    start = messages.Start(
        worker=1,
        rows=2,
        backend_columns=1024,
        channel=7,
        memory=8,
        inbox=9,
        outlets=(10, 11),
        log=Log(level="debug"),
        limits=12,
        queues=13,
        families=("a",),
    )
    assert msgspec.json.decode(msgspec.json.encode(start), type=messages.Start) == start
