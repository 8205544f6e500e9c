"""The names in a configuration: each is looked up once, within a time limit. A failure does not prevent a start."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.config.model import Backend, Config, Dns, Pool
from balancer.daemon.sources.names.address_groups import Groups
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.known_name import Answer
from balancer.daemon.sources.names.look_up import Questions
from balancer.telemetry import events
from tests.support.network.name_server import Resolver


def config_of(*pools: Sequence[Backend]) -> Config:
    made = tuple(Pool(name=f"p{number}", backends=tuple(backends)) for number, backends in enumerate(pools))
    return Config(listeners=(), routes=(), pools=made)


def app(port: int, host: str = "app") -> Backend:
    return Backend(name=f"{host}:{port}", host=host, port=port)


class Scene:
    """The names of backends with a fake resolver. `accepting` has the addresses that accept connections."""

    def __init__(self) -> None:
        self.resolver = Resolver(app=["10.0.0.1", "10.0.0.2"], both=["fd00::1", "10.0.0.1"])
        self.accepting: set[str] = set()
        self.tried: list[int] = []
        self.names = BackendNames(self.resolver, self.first_accepting)

    async def first_accepting(self, groups: Groups, port: int) -> str | None:
        self.tried.append(port)
        return next((name for name, addresses in groups.items() if self.accepting.intersection(addresses)), None)

    async def hosts(self, config: Config, **how: bool) -> dict[str, list[str]]:
        """Return the addresses that `config` would get, by backend."""
        found = await self.names.resolve(await self.names.expand(config, timeout=0.05, **how), timeout=0.05, **how)
        return {name: [address[0] for address in addresses] for (_, name), addresses in found.addresses.items()}

    async def use(self, config: Config) -> None:
        self.names.use(config, await self.names.resolve(config, timeout=0.05))


def run(work: Callable[[Scene], Awaitable[None]]) -> None:
    async def all_of_it() -> None:
        await work(Scene())

    asyncio.run(all_of_it())


def test_each_host_name_is_looked_up_once_and_an_ip_address_is_not_looked_up() -> None:
    plain = [Backend(name="a", host="127.0.0.1", port=1), Backend(name="b", host="::1", port=2)]

    async def work(it: Scene) -> None:
        config = config_of([*plain, Backend(name="c", path="/run/x.sock"), app(1), app(2)], [app(1)])
        found = (await it.names.resolve(config)).addresses
        assert it.resolver.asked == ["app"]
        assert found["p0", "a"] == (("127.0.0.1", 1, ""),)
        assert found["p0", "b"] == (("::1", 2, ""),)
        assert found["p0", "c"] == (("", 0, "/run/x.sock"),)
        assert found["p0", "app:2"] == (("10.0.0.1", 2, ""), ("10.0.0.2", 2, ""))
        assert found["p1", "app:1"] == (("10.0.0.1", 1, ""), ("10.0.0.2", 1, ""))

    run(work)


@pytest.mark.parametrize(("host", "why"), [("nosuch", "no such name"), ("slow", "no answer within 0.05 s")])
def test_a_failed_lookup_affects_only_the_backends_of_this_name(host: str, why: str) -> None:
    async def work(it: Scene) -> None:
        it.resolver.silent = {"slow"}
        found = await it.names.resolve(config_of([app(1, host), app(2)]), timeout=0.05)
        assert found.addresses["p0", f"{host}:1"] == ()
        assert len(found.addresses["p0", "app:2"]) == 2
        assert found.names == {host: why, "app": ""}

    run(work)


def test_a_dns_answer_that_arrives_after_the_start_is_used() -> None:
    async def work(it: Scene) -> None:
        it.resolver.silent = {"app"}
        await it.use(config_of([app(1)]))
        assert not it.names.outdated
        it.resolver.go.set()
        await asyncio.sleep(0.01)
        assert it.names.outdated
        assert it.resolver.asked == ["app"]
        assert await it.hosts(config_of([app(1)]), again=False) == {"app:1": ["10.0.0.1", "10.0.0.2"]}

    run(work)


def test_a_dry_run_keeps_no_addresses() -> None:
    async def work(it: Scene) -> None:
        await it.use(config_of([app(1)]))
        it.resolver.known["app"] = ["10.0.0.3"]
        assert await it.hosts(config_of([app(1)]), keep=False) == {"app:1": ["10.0.0.3"]}
        assert await it.hosts(config_of([app(1)]), again=False) == {"app:1": ["10.0.0.1", "10.0.0.2"]}
        assert not it.names.outdated

    run(work)


def test_names_of_configurations_that_were_refused_are_forgotten() -> None:
    async def work(it: Scene) -> None:
        await it.use(config_of([app(1)]))
        for number in range(5):
            await it.hosts(config_of([app(1), app(1, f"other{number}")]))
        assert set(it.names.known()) == {"app", "other4"}
        it.names.answered("nobody", Answer(("10.0.0.9",)))
        assert "nobody" not in it.names.known()

    run(work)


def test_a_server_with_two_addresses_is_one_backend() -> None:
    async def work(it: Scene) -> None:
        config = config_of([app(1, "both")])
        it.accepting = {"10.0.0.1"}
        await it.use(config)
        assert await it.hosts(config) == {"both:1": ["10.0.0.1"]}
        assert it.tried == [1], "a server whose addresses are known is not tried with each reload"

    run(work)


def test_a_server_keeps_all_its_addresses_until_one_of_them_accepts_connections() -> None:
    async def work(it: Scene) -> None:
        config = config_of([app(1, "both"), app(2, "both")])
        await it.use(config)
        assert await it.hosts(config, again=False) == {
            "both:1": ["fd00::1", "10.0.0.1"],
            "both:2": ["fd00::1", "10.0.0.1"],
        }
        assert sorted(it.tried) == [1, 2], "the change of something else does not try them again"
        it.accepting = {"10.0.0.1"}
        await it.names.try_again([("both", 1)])
        assert it.names.outdated
        assert await it.hosts(config, again=False) == {"both:1": ["10.0.0.1"], "both:2": ["fd00::1", "10.0.0.1"]}

    run(work)


def test_a_server_that_now_listens_on_its_other_address_is_found_there() -> None:
    async def work(it: Scene) -> None:
        config = config_of([app(1, "both")])
        it.accepting = {"fd00::1"}
        await it.use(config)
        it.accepting = set()
        await it.names.try_again([("both", 1)])
        assert await it.hosts(config) == {"both:1": ["fd00::1"]}, "none is better than the one in use"
        it.accepting = {"10.0.0.1"}
        await it.names.try_again([("both", 1)])
        assert await it.hosts(config) == {"both:1": ["10.0.0.1"]}

    run(work)


def test_each_backend_whose_name_has_no_address_is_logged_once() -> None:
    async def work(it: Scene) -> None:
        config = config_of([app(1), app(1, "gone")], [app(2, "gone")])

        async def logged() -> list[tuple[str, str, str]]:
            with capture_logs() as lines:
                await it.use(config)
            assert {line["event"] for line in lines} <= {events.NAME_FAILED}
            return [(line["pool"], line["backend"], line["error"]) for line in lines]

        both = [("p0", "gone:1", "no such name"), ("p1", "gone:2", "no such name")]
        assert await logged() == both
        assert await logged() == []
        it.resolver.known["gone"] = ["10.0.0.9"]
        assert await logged() == []
        it.names.answered("gone", Answer(error="no such name"))
        assert await logged() == [], "it keeps its address for the grace period"

    run(work)


def test_the_records_of_a_service_come_from_the_configured_dns_server() -> None:
    asked: dict[str, tuple[str, ...]] = {}

    async def work(it: Scene) -> None:
        async def ask(questions: Questions) -> dict[str, Answer]:
            asked.update({name: tuple(servers) for name, servers in questions.items()})
            return await it.resolver(questions)

        names = BackendNames(ask, it.first_accepting)
        it.resolver.known |= {"srv:web": ["0 1 80 a.test."], "a.test.": ["10.0.0.7"]}
        plain = config_of([Backend(name="srv:web", service="web"), app(1)])
        config = msgspec.structs.replace(plain, dns=Dns(servers=("10.0.0.53",)))
        expanded = await names.expand(config)
        found = await names.resolve(expanded)
        assert found.addresses["p0", "a.test:80"] == (("10.0.0.7", 80, ""),)
        assert asked == {"srv:web": ("10.0.0.53",), "a.test.": ("10.0.0.53",), "app": ()}
        names.use(expanded, found)
        assert set(names.known()) == {"srv:web", "a.test.", "app"}
        asked.clear()
        await names.look_up(["srv:web", "a.test.", "app"])
        assert asked == {"srv:web": ("10.0.0.53",), "a.test.": ("10.0.0.53",), "app": ()}
        assert not names.outdated
        names.answered("srv:web", Answer(("0 1 81 a.test.",)))
        assert names.outdated
        assert [one.name for one in names.expanded(config).pools[0].backends] == ["a.test:81", "app:1"]

    run(work)


def test_a_service_without_records_has_no_address_and_reports_a_reason() -> None:
    async def work(it: Scene) -> None:
        config = config_of([Backend(name="srv:web", service="web")])
        await it.use(await it.names.expand(config))
        assert await it.hosts(config) == {"srv:web": []}
        assert "no such name" in it.names.why_unresolved("srv:web")

    run(work)
