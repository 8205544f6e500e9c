"""The commands `reload`, `drain`, `undrain` and `weight` with a real admin address."""

import shlex
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest
from click.testing import CliRunner, Result

from balancer import __version__
from balancer.admin import balancers
from balancer.admin.api import AdminApi, json_response, reading
from balancer.admin.authors import Author
from balancer.admin.changes import Outcome, OutOfReachError, RefusedChangeError, ReloadResult, UncertainChangeError
from balancer.admin.tokens import Tokens
from balancer.cli import drain
from balancer.cli.main import main
from balancer.cli.running_daemon import RefusedError, RunningDaemon
from balancer.config import model
from balancer.transport.api.http_message import error_response
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import Supervisor, backend, file_of, served


class Here:
    """A supervisor, and commands that talk to it."""

    def __init__(self, supervisor: Supervisor, url: str) -> None:
        self.supervisor = supervisor
        self.url = url

    def run(self, *arguments: str) -> Result:
        return CliRunner().invoke(main, [*arguments, "--admin", self.url])


async def no_balancers(_: Request) -> Response:
    return json_response(balancers.Balancers())


@pytest.fixture
def here() -> Iterator[Here]:
    supervisor = Supervisor()
    alone = {balancers.PATH: reading(no_balancers)}
    with served(AdminApi(supervisor, Tokens(), frozenset(), supervisor, alone).answer_owner) as url:
        yield Here(supervisor, url)


# ---- drain, undrain, weight


def test_a_drain_lasts_until_undrain(here: Here) -> None:
    result = here.run("drain", "api", "a")
    assert (result.exit_code, result.stdout) == (
        0,
        "pool api: backend a drains: it gets no new work, and work in flight finishes\n",
    )
    assert here.supervisor.values.drained("api", "a")
    result = here.run("undrain", "api", "a")
    assert (result.exit_code, result.stdout) == (0, "pool api: backend a gets new work again\n")
    assert not here.supervisor.live


def test_a_server_is_drained_in_all_pools(here: Here) -> None:
    """`a` of one pool and 127.0.0.1:9001 of the other are the same server."""
    for server in ("a", "127.0.0.1:9001"):
        assert here.run("drain", "--all-pools", server).exit_code == 0
        assert here.supervisor.values.drained("api", "a")
        assert here.supervisor.values.drained("odd/[pool]", "127.0.0.1:9001")
        assert not here.supervisor.values.drained("api", "b")
        assert here.run("undrain", "--all-pools", server).exit_code == 0
        assert not here.supervisor.live


def test_a_host_selects_the_backends_at_all_its_ports() -> None:
    web = model.Pool(name="web", backends=(backend("a", host="10.0.0.7", port=80), backend("b", host="10.0.0.8")))
    api = model.Pool(name="api", backends=(backend("a", host="10.0.0.7", port=81),))
    supervisor = Supervisor(file_of(web, api))
    with served(AdminApi(supervisor, Tokens(), frozenset(), supervisor).answer_owner) as url:
        assert Here(supervisor, url).run("drain", "--all-pools", "10.0.0.7").exit_code == 0
        assert Here(supervisor, url).run("drain", "--all-pools", "10.0.0").exit_code == 1
    drained = [
        (pool, name)
        for pool, name in (("web", "a"), ("web", "b"), ("api", "a"))
        if supervisor.values.drained(pool, name)
    ]
    assert drained == [("web", "a"), ("api", "a")]


def test_an_address_selects_a_whole_backend_only_if_its_host_name_has_no_other() -> None:
    pools = [
        drain._Pool("web", [drain._Backend("app:80", "app:80", ["10.0.0.7:80"])]),
        drain._Pool("many", [drain._Backend("all:80", "all:80", ["10.0.0.7:80", "10.0.0.8:80"])]),
    ]
    for server in ("10.0.0.7:80", "10.0.0.7"):
        assert drain.in_all_pools(pools, server) == [("web", "app:80"), ("many", "10.0.0.7:80")]
    assert drain.in_all_pools(pools, "app") == [("web", "app:80")]


def test_a_drain_is_refused_if_the_name_stands_for_different_servers(tmp_path: Path) -> None:
    pools = [model.Pool(name=name, backends=(backend("a", port=port),)) for name, port in (("x", 1), ("y", 2))]
    supervisor = Supervisor(file_of(*pools))
    with served(AdminApi(supervisor, Tokens(), frozenset(), supervisor).answer_owner) as url:
        result = Here(supervisor, url).run("drain", "--all-pools", "a")
    assert result.stderr == "Error: a is 127.0.0.1:1 in pool x, 127.0.0.1:2 in pool y; give the address\n"
    assert (result.exit_code, len(supervisor.live)) == (1, 0)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["api"], "give POOL BACKEND, or --all-pools SERVER"),
        (["api", "a", "--all-pools", "a"], "give POOL BACKEND or --all-pools a, not both"),
        (["api", "a", "--timeout", "1"], "--timeout needs --wait"),
    ],
)
def test_an_ambiguous_drain_is_refused(here: Here, arguments: list[str], says: str) -> None:
    result = here.run("drain", *arguments)
    assert result.exit_code == 2
    assert says in result.stderr
    assert not here.supervisor.live


def test_a_drain_ends_tunnels_only_with_the_option_end_tunnels(here: Here) -> None:
    here.run("drain", "api", "a")
    assert here.supervisor.ended == []
    here.run("drain", "api", "a", "--end-tunnels")
    assert here.supervisor.ended == [("api", "a")]


def test_a_drain_waits_until_nothing_is_in_flight(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drain, "_LOOK_EVERY", 0.0)
    left = iter([3, 2, 1, 0])
    here.supervisor.in_flight = lambda slot: next(left) if slot == 0 else 9
    result = here.run("drain", "api", "a", "--wait")
    assert (result.exit_code, result.stdout.splitlines()[-1]) == (0, "nothing is in flight any more")
    here.supervisor.in_flight = lambda slot: 2
    result = here.run("drain", "api", "a", "--wait", "--timeout", "0")
    first, second = result.stderr.splitlines()
    assert (result.exit_code, first) == (1, "not empty after 0 s: 2 in flight")
    assert "it stays drained, and gets no new work; to end this: balancer undrain api a --admin " in second


def test_an_interrupted_wait_names_the_command_that_ends_the_drain(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(seconds: float) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("time.sleep", interrupted)
    here.supervisor.in_flight = lambda slot: 2
    result = here.run("drain", "--all-pools", "a", "--wait")
    assert result.exit_code == 1
    assert "not empty yet: " in result.stderr
    assert "to end this: balancer undrain --all-pools a --admin " in result.stderr


def test_a_drain_at_all_balancers_waits_for_each_of_them(monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[dict[str, int | None]] = []
    backend = SimpleNamespace(name="a", in_flight=0, keeps_sessions=False, drained=True, drained_addresses={})

    def pools(_: object) -> SimpleNamespace:
        backend.in_flight_elsewhere = looks.pop(0)
        return SimpleNamespace(pools=[SimpleNamespace(name="api", backends=[backend])], removed={})

    monkeypatch.setattr(drain, "_pools_of", pools)
    remaining = drain.RemainingWork(cast(RunningDaemon, None), [("api", "a")], [("api", "a")])
    looks += [{"n2": None, "n3": 2}, {"n2": 0, "n3": 1}, {"n2": 0, "n3": 0}]
    assert remaining.count() == 3
    assert remaining.words() == "2 in flight, 2 of them at balancer n3, balancer n2 has not reported its requests"
    assert [remaining.count(), remaining.count(), remaining.lost] == [1, 0, set()]
    looks += [{"n2": 1, "n3": 0}, {}, {}, {"n2": 0}]
    remaining.count()
    assert (remaining.count(), remaining.lost) == (0, {"n2"}), "its requests may still be in flight"
    assert (remaining.count(), remaining.lost) == (0, {"n2"})
    assert (remaining.count(), remaining.lost) == (0, {"n2"}), "its new process does not know the old requests"
    backend.drained = False
    looks.append({})
    with pytest.raises(RefusedError, match="another command has ended the drain"):
        remaining.count()


def test_an_upgrade_prints_the_new_version_or_its_failure(here: Here) -> None:
    assert here.run("upgrade").stdout == f"version 1.1 serves now, and has replaced {__version__}\n"
    here.supervisor.fault = RefusedChangeError("it has no teeth")
    result = here.run("upgrade")
    assert (result.exit_code, result.stderr) == (1, "Error: it has no teeth\n")


def test_the_command_sets_a_weight(here: Here) -> None:
    result = here.run("weight", "api", "a", "7")
    assert (result.exit_code, result.stderr) == (0, "")
    assert result.stdout == "pool api: backend a has weight 7\nshares of new traffic: a 87.5 %, b 12.5 %\n"
    assert here.supervisor.values.weight("api", "a") == 7


def test_a_weight_that_was_set_is_a_success_without_the_shares(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RefusedError("it is gone")

    monkeypatch.setattr(RunningDaemon, "decoded", refuse)
    result = here.run("weight", "api", "a", "7")
    shares, others = result.stderr.splitlines()
    assert (result.exit_code, shares) == (0, "note: the resulting shares are not known: it is gone")
    assert others.startswith("note: it is not known whether there are other balancers")


@pytest.mark.parametrize("words", [("-5",), ("-5", "--cluster"), ("--cluster", "-0.5")])
def test_a_negative_weight_is_refused_and_not_read_as_an_option(here: Here, words: tuple[str, ...]) -> None:
    result = here.run("weight", "api", "a", *words)
    assert result.exit_code == 2
    assert "is neither a number from 0 to 65535 nor the word file" in result.stderr


def test_a_note_about_a_weight_is_printed(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    async def change(*_: object, **__: object) -> Outcome:
        return Outcome(notes=["this weight has no effect"])

    monkeypatch.setattr(here.supervisor, "change", change)
    result = here.run("weight", "odd/[pool]", "127.0.0.1:9001", "7")
    assert (result.exit_code, result.stderr) == (0, "note: this weight has no effect\n")


@pytest.mark.parametrize("weight", ["-1", "65536", "x", "1.5", "", "٣", "9" * 5000])
def test_an_invalid_weight_is_not_sent(here: Here, weight: str) -> None:
    assert here.run("weight", "api", "a", "--", weight).exit_code == 2
    assert not here.supervisor.live


@pytest.mark.parametrize("command", [["drain"], ["undrain"], ["weight"]])
def test_the_error_for_an_unknown_name_lists_the_known_names(here: Here, command: list[str]) -> None:
    number = ["2"] if command == ["weight"] else []
    result = here.run(*command, "api", "z", *number)
    assert result.exit_code == 1
    assert result.stderr == "Error: there is no backend `z` in pool `api`; there are: `a`, `b`\n"


def test_the_status_shows_the_live_value_and_the_value_in_the_file(here: Here) -> None:
    here.run("weight", "api", "a", "7")
    here.run("drain", "api", "b")
    output = here.run("status").stdout
    row = {words[0]: words for line in output.splitlines() if (words := line.split())}
    assert row["a"][2:6] == ["up", "7", "(file", "3)"]
    assert row["b"][2:4] == ["draining", "1"]


def test_an_option_applies_a_change_to_all_balancers(here: Here) -> None:
    here.supervisor.notes = ["here it stays drained: that was begun at this balancer alone"]
    for arguments, told in (
        (["drain", "api", "a"], "a drains in the whole cluster: it gets no new work, and work in flight finishes"),
        (["undrain", "api", "a"], "a gets new work again in the whole cluster"),
        (["weight", "api", "a", "7"], "a has weight 7 in the whole cluster"),
        (["weight", "api", "a", "file"], "a has the weight of the file again in the whole cluster"),
    ):
        result = here.run(*arguments, "--cluster")
        assert (result.exit_code, result.stdout.splitlines()[0]) == (0, f"pool api: backend {told}")
        assert result.stderr == f"note: {here.supervisor.notes[0]}\n"
    assert here.supervisor.everywhere == [
        ("api", "a", None, True),
        ("api", "a", None, False),
        ("api", "a", 7, None),
        ("api", "a", "file", None),
    ]
    assert not here.supervisor.live


def test_the_weight_argument_file_restores_the_configured_weight(here: Here) -> None:
    here.run("weight", "api", "a", "7")
    result = here.run("weight", "api", "a", "file")
    assert result.exit_code == 0
    told, shares = result.stdout.splitlines()
    assert told == "pool api: backend a has the weight of the file again"
    assert shares == "shares of new traffic: a 75 %, b 25 %"
    assert not here.supervisor.live


@pytest.mark.parametrize("fault", [RefusedChangeError("this"), UncertainChangeError("or so")])
def test_a_refused_change_prints_its_reason_and_exits_1(here: Here, fault: Exception) -> None:
    here.supervisor.fault = fault
    result = here.run("drain", "api", "a", "--cluster")
    assert (result.exit_code, result.stdout, result.stderr) == (1, "", f"Error: {fault}\n")


@pytest.mark.parametrize(
    "words",
    [
        ["drain", "api", "a", "--wait", "--timeout", "0", "-m", "it's $HOME; `x`"],
        ["drain", "--cluster", "--all-pools", "a", "-m", "--cluster"],
        ["weight", "--cluster", "--", "api", "a", "0"],
    ],
)
def test_without_a_majority_a_command_prints_its_local_form(here: Here, words: list[str]) -> None:
    here.supervisor.shared_pools = {"api"}
    here.supervisor.fault = OutOfReachError("no majority")
    result = CliRunner().invoke(main, [words[0], "--admin", here.url, *words[1:]])
    reason, advice = result.stderr.splitlines()
    assert (result.exit_code, reason) == (1, "Error: no majority")
    here.supervisor.fault = None
    program, *printed = shlex.split(advice.removeprefix("To change only this balancer: "))
    assert (program, CliRunner().invoke(main, printed).exit_code) == ("balancer", 0)
    assert here.supervisor.live
    assert not here.supervisor.everywhere
    assert len(set(here.supervisor.authors)) == 1, "the message stays"


def test_a_wait_follows_the_scope_that_the_daemon_has_chosen(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    def pools(_: object) -> drain._Pools:
        shared = drain._Backend("a", "127.0.0.1:9001", drained=True, in_flight_elsewhere={"n2": 2})
        local = drain._Backend("127.0.0.1:9001", "127.0.0.1:9001", in_flight_elsewhere={"n2": 5})
        return drain._Pools([drain._Pool("api", [shared]), drain._Pool("odd/[pool]", [local])])

    monkeypatch.setattr(drain, "_pools_of", pools)
    here.supervisor.shared_pools = {"api"}
    result = here.run("drain", "--all-pools", "a", "--wait", "--timeout", "0")
    assert ["in the whole cluster" in line for line in result.stdout.splitlines()] == [True, False]
    assert "2 in flight, 2 of them at balancer n2" in result.stderr
    assert "undrain --all-pools a --admin" in result.stderr
    assert "undrain api a --cluster --admin" in here.run("drain", "api", "a", "--wait", "--timeout", "0").stderr


def test_a_cluster_wide_change_names_the_balancers_that_it_has_not_reached() -> None:
    async def three(_: Request) -> Response:
        running = [balancers.BalancerStatus(name=name, state="ready") for name in ("n1", "n2")]
        missing = balancers.BalancerStatus(name="n3", state="missing")
        return json_response(balancers.Balancers(name="n1", balancers=(*running, missing)))

    supervisor = Supervisor()
    supervisor.shared_pools = {"api"}
    with served(
        AdminApi(supervisor, Tokens(), frozenset(), supervisor, {balancers.PATH: reading(three)}).answer_owner
    ) as url:
        here = Here(supervisor, url)
        assert here.run("drain", "api", "a").stderr.endswith("until it returns: balancer n3\n")
        assert "only balancer n1, and not n2, n3" in here.run("drain", "api", "a", "--local").stderr


def test_a_command_names_the_user_behind_sudo_and_its_message(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUDO_USER", "zoë")
    monkeypatch.setattr("socket.gethostname", lambda: "n1.example.com")
    here.run("drain", "api", "a", "-m", "100 % full\r\nX: \x1b[2J\udcff")
    here.run("reload", "--discard-live")
    assert here.supervisor.authors == [Author("zoë@n1", "100 % full X: ?[2J?"), Author("zoë@n1")]


@pytest.mark.parametrize("words", [["--local", "--cluster"], ["-m", "x" * 201]])
def test_two_scopes_or_a_long_message_are_refused(here: Here, words: list[str]) -> None:
    assert here.run("drain", "api", "a", *words).exit_code == 2
    assert not here.supervisor.authors


@pytest.mark.parametrize("command", ["drain", "undrain", "weight"])
def test_the_help_names_the_option_for_all_balancers(command: str) -> None:
    assert "--cluster" in CliRunner().invoke(main, [command, "--help"]).stdout


# ---- reload


def test_a_reload_prints_the_changes(here: Here) -> None:
    here.supervisor.result = ReloadResult(
        True, 5, ["pool api: +1 backend", "route x is new"], ["b.yaml:1:1: a warning"]
    )
    result = here.run("reload")
    assert result.exit_code == 0
    assert result.stdout == "pool api: +1 backend\nroute x is new\nreloaded: generation 5 is in use\n"
    assert result.stderr == "b.yaml:1:1: a warning\n"
    assert here.supervisor.reloads == [(False, False)]


def test_a_reload_without_a_change_reports_no_difference(here: Here) -> None:
    here.supervisor.result = ReloadResult(True, 1)
    assert here.run("reload").stdout.splitlines()[0] == "nothing differs from the configuration in use"


def test_a_reload_sends_its_options(here: Here) -> None:
    result = here.run("reload", "--dry-run")
    assert result.stdout.splitlines()[-1] == "dry run: nothing was changed, generation 2 is in use"
    here.run("reload", "--discard-live")
    here.run("reload", "--discard-live", "--dry-run")
    assert here.supervisor.reloads == [(True, False), (False, True), (True, True)]


def test_a_refused_reload_prints_every_problem_and_exits_1(here: Here) -> None:
    here.supervisor.result = ReloadResult(False, 4, [], ["b.yaml:3:1: pools: is wrong", "b.yaml:4:1: routes: is wrong"])
    result = here.run("reload")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.splitlines() == [
        "b.yaml:3:1: pools: is wrong",
        "b.yaml:4:1: routes: is wrong",
        "refused: nothing was changed, generation 4 stays in use",
    ]


def test_a_failed_reload_exits_with_1() -> None:
    async def without_reloads(_request: Request) -> Response:
        return error_response(404, "not_found", "unknown path")

    with served(without_reloads) as url:
        result = CliRunner().invoke(main, ["reload", "--admin", url])
    assert result.exit_code == 1
    assert "unknown path" in result.stderr
