import json
import re
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer import __version__
from balancer.admin.api import AdminApi
from balancer.admin.latency import Latency
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.problems.current import current
from balancer.admin.problems.kinds import FILE_NEEDS_CARE, Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.status import BackendStatus, CertificateStatus, Connections, Lately, PoolStatus
from balancer.admin.tokens import Tokens
from balancer.cli.status import command
from balancer.cli.status_tables import show_pools
from balancer.telemetry.aggregate import Aggregate
from tests.support.daemons.admin_address import Supervisor, served


def status_of(state: str = "up", **fields: Any) -> BackendStatus:
    return BackendStatus(state=state, health=state, **fields)


POOLS = [
    PoolStatus(
        name="web",
        strategy="least_connections",
        backends=(
            status_of(
                name="a[b]",
                address="127.0.0.1:9001",
                weight=5,
                file_weight=3,
                in_flight=7,
                max_connections=200,
                requests={"none": 1, "2xx": 1995, "5xx": 4},
                failed_attempts=5,
                latency=Latency(p50_ms=99.0, p99_ms=99.0),
                last_minute=Lately(requests=120, per_second=2.0, errors=6, latency=Latency(p50_ms=1.25, p99_ms=2500.0)),
                connections=Connections(active=2, idle=3),
            ),
            status_of(name="gone", address="app:80", state="unresolved"),
        ),
    ),
    PoolStatus(
        name="troubled",
        strategy="weighted",
        backends=(
            status_of(name="fine", address="127.0.0.1:1", evidence="it passed 2 checks"),
            status_of(
                name="kept",
                address="127.0.0.1:7",
                kept_in_use="9 failures in a row",
                last_minute=Lately(requests=9, errors=9),
            ),
            status_of(name="well-again", address="127.0.0.1:8", kept_in_use="5 failures in a row"),
            status_of(
                name="sick",
                address="127.0.0.1:2",
                state="unhealthy",
                share=0.95,
                since="2026-11-21T12:00:00.000Z",
                evidence="GET /[x] answered 500\x1b[2J",
            ),
            status_of(name="added", address="127.0.0.1:9", share=0.1),
            status_of(name="spare", address="127.0.0.1:3", share=0.25, backup=True, evidence="slow start"),
            status_of(
                name="new",
                address="127.0.0.1:4",
                state="draining",
                drained=True,
                evidence="a health check passed",
                source="api",
                file_weight=None,
            ),
            status_of(
                name="shared",
                address="127.0.0.1:5",
                state="drained",
                drained=True,
                drained_by=("cluster",),
                weight=4,
                weight_by="cluster",
                file_weight=2,
            ),
            status_of(
                name="twice",
                address="127.0.0.1:6",
                state="drained",
                drained=True,
                drained_by=("balancer", "cluster"),
                weight=2,
                weight_by="cluster",
                file_weight=2,
            ),
        ),
    ),
    PoolStatus(
        name="big",
        strategy="random",
        backends=(
            *(status_of(name=f"10.0.0.{n}:80", address=f"10.0.0.{n}:80") for n in range(60)),
            status_of(name="last", address="10.0.1.1:80", state="ejected", evidence="5 failures in a row"),
        ),
    ),
    PoolStatus(name="none", strategy="random"),
    PoolStatus(
        name="dead",
        strategy="random",
        backends=(
            status_of(name="first", address="127.0.0.1:10", state="ejected"),
            status_of(
                name="second",
                address="127.0.0.1:11",
                kept_in_use="5 failures in a row",
                last_minute=Lately(requests=9, errors=9),
            ),
        ),
    ),
]


PROBLEMS = [
    Problem(
        kind="file_refused",
        subject="configuration",
        text="the file was refused",
        since="2026-12-20T08:00:00Z",
        details=("f.yaml:3",),
    ),
    FILE_NEEDS_CARE.problem("site.pem expires"),
]


class View:
    def readiness(self) -> str | None:
        return None

    def remark(self) -> str:
        return ""

    def refusals(self) -> list[RefusalStatus]:
        return []

    def http3_listeners(self) -> list[Http3Status]:
        return []

    def floating_address(self) -> None:
        return None

    def udp_listeners(self) -> list[UdpStatus]:
        return []

    def cache_status(self) -> None:
        return None

    def certificates(self) -> list[CertificateStatus]:
        return [
            CertificateStatus(host="a.com", expires="2100-01-01T00:00:00.000Z", next_order="2099-12-01T00:00:00.000Z"),
            CertificateStatus(host="b.com", next_order="2026-12-21T10:00:00.000Z", failures=2, error="no [b] record"),
        ]

    def removed_backends(self) -> dict[str, list[BackendStatus]]:
        return {}

    async def listed_problems(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        return current(own, pools)

    async def problems(self) -> list[Problem]:
        return PROBLEMS

    async def aggregate(self) -> Aggregate:
        return Aggregate()

    async def last_minute(self) -> Lately:
        return Lately()

    async def excerpt(self, names: object = None) -> None:
        return None

    async def pools(self) -> list[PoolStatus]:
        return POOLS

    def generation(self) -> int:
        return 3


@pytest.fixture(scope="module")
def admin() -> Iterator[str]:
    """The URL of an admin address with a token, served by a thread."""
    with served(AdminApi(View(), Tokens("s3cret"), frozenset(), Supervisor())) as url:
        yield url


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    file = tmp_path / "token"
    file.write_text("s3cret\n")
    return str(file)


def run(*arguments: str, **environ: str) -> Result:
    return CliRunner().invoke(command, arguments, env={"COLUMNS": "140", "BALANCER_ADMIN": "", **environ})


def test_the_table_shows_every_pool_and_backend(admin: str, token_file: str) -> None:
    result = run("--admin", admin, "--token-file", token_file)
    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[0] == f"balancer at {admin}, configuration generation 3"
    assert lines[1].startswith(f"version {__version__}, ")
    row = next(line for line in lines if "a[b]" in line)
    words = row.split()
    assert words == [
        "a[b]", "127.0.0.1:9001", "up", "5", "(file", "3)", "7/200", "2.0", "6", "(5.0%)", "0", "1.2", "ms", "2.5",
        "s", "2,000", "5", "(0.2%)", "3/5",
    ]  # fmt: skip
    assert "unresolved" in next(line for line in lines if "gone" in line)
    assert any("no backends" in line for line in lines)


def test_the_status_shows_the_remaining_days_and_the_last_error_of_certificates(admin: str, token_file: str) -> None:
    lines = run("--admin", admin, "--token-file", token_file).output.splitlines()
    first, second = (next(line.split() for line in lines if line.startswith(host)) for host in ("a.com", "b.com"))
    assert int(first[1]) > 20_000
    assert first[2:] == ["days", "2099-12-01T00:00Z", "-"]
    assert second == ["b.com", "none", "2026-12-21T10:00Z", "no", "[b]", "record"]


def test_the_status_shows_if_the_daemon_has_another_version(
    admin: str, token_file: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("balancer.cli.status.__version__", "99.0")
    lines = run("--admin", admin, "--token-file", token_file).output.splitlines()
    assert lines[1].endswith("; 99.0 is installed: `balancer upgrade`")


@pytest.mark.parametrize("data_path", [False, True])
def test_the_status_names_the_compiled_parts_that_the_daemon_lacks(
    admin: str, token_file: str, monkeypatch: pytest.MonkeyPatch, data_path: bool
) -> None:
    monkeypatch.setattr("balancer.admin.api.COMPILED_PARTS", {"data_path": data_path, "http2": True, "quic": False})
    output = run("--admin", admin, "--token-file", token_file).output
    assert ", without quic" in output
    assert ("the data path is not compiled" in output) is not data_path


def test_a_large_pool_is_shortened_unless_the_option_all_is_given(admin: str, token_file: str) -> None:
    cut = run("--admin", admin, "--token-file", token_file).output
    assert "10.0.0.48:80" in cut
    assert "10.0.0.49:80" not in cut
    assert "and 11 more; --all shows them" in cut
    assert "\nlast " in cut, "what is wrong is not left out"
    whole = run("--admin", admin, "--token-file", token_file, "--all").output
    assert "10.0.0.59:80" in whole
    assert "more; --all" not in whole


def test_many_pools_get_one_line_each_and_those_with_problems_come_first(token_file: str) -> None:
    fine = status_of(name="a", address="x:1", in_flight=3, last_minute=Lately(requests=200, per_second=3.3, errors=2))
    gone = status_of(name="b", address="x:2", state="ejected")

    class Large(View):
        async def pools(self) -> list[PoolStatus]:
            both = Lately(requests=400, per_second=6.6, errors=4)
            pools = [
                PoolStatus(name=f"p{n}", strategy="random", last_minute=both, backends=(fine, fine)) for n in range(200)
            ]
            return [
                *pools,
                PoolStatus(name="bad", strategy="random", last_minute=fine.last_minute, backends=(fine, gone)),
            ]

    with served(AdminApi(Large(), Tokens("s3cret"), frozenset(), Supervisor())) as url:
        lines = run("--admin", url, "--token-file", token_file).output.splitlines()
        named = run("--admin", url, "--token-file", token_file, "p7", "bad").output
        unknown = run("--admin", url, "--token-file", token_file, "p7", "worse")
        fine_json = run("--admin", url, "--token-file", token_file, "--json", "--problems", "p7")
        bad_json = run("--admin", url, "--token-file", token_file, "--json", "--problems", "bad")
    assert (fine_json.exit_code, bad_json.exit_code) == (0, 1)
    assert [pool["name"] for pool in json.loads(fine_json.output)["pools"]] == ["p7"]
    assert {problem["pool"] for problem in json.loads(bad_json.output)["problems"]} == {"bad"}
    start = lines.index("pool  backends  in flight  req/s    errors  4xx  failed attempts")
    assert lines[start + 1 : start + 3] == [
        "bad   1/2 up            3    3.3  2 (1.0%)    0         2 (1.0%)",
        "p0    2/2 up            6    6.6  4 (1.0%)    0         4 (1.0%)",
    ]
    assert len(lines) < 230
    assert [line.split()[0] for line in named.splitlines() if line.rstrip().endswith("  random")] == ["p7", "bad"]
    assert "pool bad: b: ejected" in named
    assert "configuration" not in named.partition("\n")[2]
    assert (unknown.exit_code, "unknown pool worse" in unknown.output) == (1, True)


def test_the_exit_status_shows_if_there_are_problems(admin: str, token_file: str) -> None:
    class Fine(View):
        async def problems(self) -> list[Problem]:
            return []

        async def pools(self) -> list[PoolStatus]:
            return POOLS[3:4]

    found = run("--admin", admin, "--token-file", token_file, "--problems")
    assert found.exit_code == 1
    assert found.output.startswith("pool dead: all of its backends fail;")
    assert "req/s" not in found.output
    data = run("--admin", admin, "--token-file", token_file, "--problems", "--json")
    assert (data.exit_code, json.loads(data.output)["problems"][0]["kind"]) == (1, "pool_failing")
    with served(AdminApi(Fine(), Tokens("s3cret"), frozenset(), Supervisor())) as url:
        none = run("--admin", url, "--token-file", token_file, "--problems")
    assert (none.exit_code, none.output) == (0, "")


def test_the_json_output_is_the_answer_of_the_daemon(admin: str, token_file: str) -> None:
    result = run("--json", BALANCER_ADMIN=admin, BALANCER_ADMIN_TOKEN_FILE=token_file)
    known = json.loads(result.output)
    assert [pool["name"] for pool in known["pools"]] == ["web", "troubled", "big", "none", "dead"]


def test_an_advised_change_gets_the_typed_address_of_the_daemon(token_file: str) -> None:
    class Advising(View):
        async def problems(self) -> list[Problem]:
            remedy = "Run `balancer undrain web a --local` or `balancer reload`; see `balancer drain`."
            return [FILE_NEEDS_CARE.problem("wrong", remedy=remedy)]

    with served(AdminApi(Advising(), Tokens("s3cret"), frozenset(), Supervisor())) as url:
        typed = run("--admin", url, "--token-file", token_file).output
        inherited = run(BALANCER_ADMIN=url, BALANCER_ADMIN_TOKEN_FILE=token_file).output
    advice = "Run `balancer undrain web a --local{0}` or `balancer reload{0}`; see `balancer drain`."
    assert advice.format(f" --admin {url} --token-file {token_file}") in typed
    assert advice.format("") in inherited


def test_the_status_shows_problems_first(admin: str, token_file: str) -> None:
    output = run("--admin", admin, "--token-file", token_file).output
    above, _, _ = output.partition("\nweb ")
    assert above.splitlines()[2:] == [
        "",
        "needs attention",
        "  pool dead: all of its backends fail; for example, first is ejected",
        "      also: pool dead: second: in use although it fails: 5 failures in a row",
        (
            "      -> Look into the log of the backend. It returns when it works again. Look for one cause at all its "
            "backends, such as a database."
        ),
        "  pool web: gone: unresolved",
        "      -> Correct the host name of the backend, or the DNS server.",
        (
            "  pool troubled: sick: unhealthy, because its health checks fail: GET /[x] answered 500?[2J, since "
            "2026-11-21T12:00:00.000Z"
        ),
        "      -> Repair the backend. If it works, correct the health check of its pool.",
        "  pool big: last: ejected: 5 failures in a row",
        "      -> Look into the log of the backend. It returns when it works again.",
        "  pool troubled: kept: in use although it fails: 9 failures in a row",
        "      -> Look into the log of the backend. It stays in use because other backends fail too.",
        "  configuration: the file was refused, since 2026-12-20T08:00:00Z",
        "      f.yaml:3",
        "  certificate: site.pem expires",
        "      -> Replace or correct the file or secret. The balancer then uses it without a reload.",
        "",
        "req/s, errors, p50 and p99 are those of the last minute",
        "all clients: 0 requests, 0 failed, 0 got 4xx",
    ]
    assert "\x1b" not in output


def test_changes_of_the_operator_are_listed_under_their_pool(admin: str, token_file: str) -> None:
    output = run("--admin", admin, "--token-file", token_file).output
    assert "  spare: up: slow start\n" in output
    assert "  new: draining by the operator; the last event there: a health check passed\n" in output
    assert "it passed 2 checks" not in output


def test_the_status_shows_backups_and_live_states_and_reduced_shares(admin: str, token_file: str) -> None:
    output = run("--admin", admin, "--token-file", token_file).output
    row = {words[0]: words for line in output.splitlines() if (words := line.split())}
    assert row["spare"][1:6] == ["127.0.0.1:3", "up", "(backup)", "1", "25%"]
    assert row["fine"][1:5] == ["127.0.0.1:1", "up", "1", "100%"]
    assert row["sick"][1:5] == ["127.0.0.1:2", "unhealthy", "1", "-"], "it gets nothing"
    assert "  added: up; it gets less than its weight now: slow start, or slower than its pool\n" in output
    assert row["new"][2:5] == ["draining", "(api)", "1"]
    assert len(re.findall(r"\bshare\b", output)) == 1


def test_settings_for_all_balancers_are_marked(admin: str, token_file: str) -> None:
    output = run("--admin", admin, "--token-file", token_file).output
    row = {words[0]: words for line in output.splitlines() if (words := line.split())}
    assert row["shared"][2:7] == ["drained", "4", "(cluster,", "file", "2)"]
    assert row["twice"][2:5] == ["drained", "2", "(cluster)"]
    assert "  shared: drained in the whole cluster\n" in output
    assert "  twice: drained in the whole cluster, and here by itself\n" in output


def test_a_narrow_terminal_gets_no_line_that_breaks_the_table(admin: str, token_file: str) -> None:
    for columns in ("80", "60"):
        result = run("--admin", admin, "--token-file", token_file, COLUMNS=columns)
        assert result.exit_code == 0
        assert "sick: unhealthy, because its health checks fail: GET" in result.output


def test_a_missing_token_is_reported(admin: str) -> None:
    result = run("--admin", admin)
    assert result.exit_code == 1
    assert "--token-file FILE" in result.output


def test_without_a_daemon_the_error_is_readable() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        result = run("--admin", f"http://127.0.0.1:{sock.getsockname()[1]}")
    assert result.exit_code == 2
    assert "Connection refused; is the daemon running" in " ".join(result.output.split())
    assert "Traceback" not in result.output


def test_a_backend_that_lacks_the_required_role_is_not_reported_as_a_problem(token_file: str) -> None:
    replica = status_of(name="pg2", address="10.0.0.2:5432", state="unhealthy", evidence="status 503")
    primary = status_of(name="pg1", address="10.0.0.1:5432")

    class Database(View):
        async def pools(self) -> list[PoolStatus]:
            return [
                PoolStatus(name="db", strategy="random", role="primary", backends=(primary, replica)),
                PoolStatus(name="lost", strategy="random", role="leader", backends=(replica,)),
            ]

    with served(AdminApi(Database(), Tokens("s3cret"), frozenset(), Supervisor())) as url:
        told = run("--admin", url, "--token-file", token_file).output
    assert "pool lost: none of its backends is in use, because none is known to have the role leader" in told
    assert "pool db: " not in told
    assert "pool lost: pg2" not in told
    assert "db  random, only backends with the role primary" in told
    assert "pg2: unhealthy: status 503" in told


@pytest.mark.parametrize("uses_weights", [False, True])
def test_the_title_of_a_pool_says_whether_its_weights_count(uses_weights: bool, capsys) -> None:
    backends = status_of(name="a", address="a", weight=9), status_of(name="b", address="b", weight=1)
    pool = PoolStatus(name="web", strategy="round_robin", uses_weights=uses_weights, backends=backends)
    show_pools([pool], set(), every=False)
    assert ("round_robin with weights" in capsys.readouterr().out) == uses_weights
