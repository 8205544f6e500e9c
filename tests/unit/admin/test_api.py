import asyncio
import gzip
import json
from collections.abc import AsyncIterator, Sequence

import pytest
from prometheus_client.parser import text_string_to_metric_families

from balancer import __version__
from balancer.admin.api import AdminApi
from balancer.admin.containers import ContainerList
from balancer.admin.coordination import CoordinationStatus
from balancer.admin.listener_status import Http3Status, UdpStatus
from balancer.admin.problems.current import current
from balancer.admin.problems.kinds import MEMBER_DOWN, Problem
from balancer.admin.refusal_status import RefusalStatus
from balancer.admin.status import BackendStatus, CertificateStatus, Lately, PoolStatus
from balancer.admin.tokens import Tokens
from balancer.telemetry import metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import Supervisor


class View:
    """What the API reads from a supervisor with two pools."""

    def __init__(self) -> None:
        self.reason: str | None = None
        self.said = ""
        self.sum = Aggregate()
        for pool in ("web", "api"):
            self.sum.set(metrics.BACKEND_WEIGHT, (pool, "a"), 2)
        self.sum.set(metrics.CONFIG_GENERATION, (), 7)

    def readiness(self) -> str | None:
        return self.reason

    def remark(self) -> str:
        return self.said

    def certificates(self) -> list[CertificateStatus]:
        return []

    def removed_backends(self) -> dict[str, list[BackendStatus]]:
        return {}

    async def listed_problems(self, own: Sequence[Problem], pools: Sequence[PoolStatus]) -> list[Problem]:
        return current(own, pools)

    async def problems(self) -> list[Problem]:
        return [MEMBER_DOWN.problem("its data cannot be trusted")]

    async def aggregate(self) -> Aggregate:
        return self.sum

    async def last_minute(self) -> Lately:
        return Lately()

    async def excerpt(self, names: object = None) -> None:
        return None

    async def pools(self) -> list[PoolStatus]:
        return [PoolStatus(name="web", strategy="random", backends=(BackendStatus(name="a", address="x:1"),))]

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

    def containers(self) -> ContainerList:
        return ContainerList(api="unix:/docker.sock")

    async def coordination(self) -> CoordinationStatus | None:
        return None

    def generation(self) -> int:
        return 7


async def whole(response: Response) -> bytes:
    if isinstance(response.body, bytes):
        return response.body
    body: AsyncIterator[bytes] = response.body
    return b"".join([piece async for piece in body])


def ask(
    target: str,
    *,
    method: str = "GET",
    host: str = "127.0.0.1:9901",
    authorization: str | None = None,
    api: AdminApi | None = None,
) -> tuple[Response, bytes]:
    headers = {"host": host}
    if authorization is not None:
        headers["authorization"] = authorization

    async def scenario() -> tuple[Response, bytes]:
        response = await (api or AdminApi(View(), Tokens(), frozenset(), Supervisor()).answer_owner)(
            Request(method, target, "1.1", headers)
        )
        return response, await whole(response)

    return asyncio.run(scenario())


def code_of(body: bytes) -> str:
    """Check the form of an error, and return its code."""
    error = json.loads(body)["error"]
    assert set(error) == {"code", "message"}
    assert error["message"]
    return str(error["code"])


def test_metrics_are_returned_in_the_prometheus_text_format() -> None:
    response, body = ask("/metrics")
    assert response.content_type == "text/plain; version=0.0.4; charset=utf-8"
    families = {family.name: family for family in text_string_to_metric_families(body.decode())}
    assert families["balancer_config_generation"].samples[0].value == 7
    assert len(families["balancer_backend_weight"].samples) == 2


@pytest.mark.parametrize(
    ("accept", "is_open"),
    [
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", True),
        ("Application/OpenMetrics-Text; version=0.0.1", True),
        ("application/openmetrics-text;q=0.2, text/plain;q=0.9", False),
        ("application/openmetrics-text;q=0", False),
        ("application/openmetrics-text;q=nan", False),
        ("*/*", False),
    ],
)
def test_the_client_chooses_the_format_the_names_and_the_compression_of_metrics(accept: str, is_open: bool) -> None:
    async def scrape() -> tuple[Response, bytes]:
        headers = {"host": "localhost", "accept": accept, "accept-encoding": "br, gzip;q=0.5"}
        request = Request("GET", "/metrics?name%5B%5D=balancer_config_generation&name[]=other", "1.1", headers)
        response = await AdminApi(View(), Tokens(), frozenset(), Supervisor())(request)
        assert not isinstance(response.body, bytes | tuple)
        return response, b"".join([piece async for piece in response.body])

    response, body = asyncio.run(scrape())
    assert response.content_type.startswith("application/openmetrics-text" if is_open else "text/plain")
    assert ("content-encoding", "gzip") in response.headers
    assert gzip.decompress(body).splitlines()[2:] == [b"balancer_config_generation 7.0", *[b"# EOF"] * is_open]


def test_metrics_can_be_limited_to_one_pool() -> None:
    _, body = ask("/metrics?pool=api")
    assert b'pool="api"' in body
    assert b'pool="web"' not in body


def test_several_pools_give_each_of_their_lines_once() -> None:
    lines = ask("/metrics?pool=api&pool=web&pool=api")[1].splitlines()
    assert sorted(lines) == sorted(
        {line for pool in ("api", "web") for line in ask(f"/metrics?pool={pool}")[1].splitlines()}
    )


@pytest.mark.parametrize(
    ("target", "status", "code"),
    [
        ("/metrics?pool=nope&pool=api", 404, "unknown_pool"),
        ("/metrics?pool=nope", 404, "unknown_pool"),
        ("/metrics?durations=some", 400, "bad_query"),
        ("/dashboard/files.py", 404, "not_found"),
        ("/metrics/", 404, "not_found"),
        ("/api/v1/reload", 405, "method_not_allowed"),
        ("http://127.0.0.1/metrics", 404, "not_found"),
        ("*", 404, "not_found"),
    ],
)
def test_a_wrong_request_gets_an_error_with_a_code(target: str, status: int, code: str) -> None:
    response, body = ask(target)
    assert (response.status, response.content_type, code_of(body)) == (status, "application/json", code)


@pytest.mark.parametrize("path", ["/metrics", "/livez", "/readyz", "/api/v1/pools", "/api/v1/status"])
def test_post_is_refused_for_paths_that_only_return_data(path: str) -> None:
    assert ask(path, method="HEAD")[0].status == 200
    response, body = ask(path, method="POST")
    assert (response.status, code_of(body)) == (405, "method_not_allowed")
    assert ("allow", "GET, HEAD") in response.headers


def test_a_daemon_that_is_not_ready_gives_the_reason_and_still_counts_as_alive() -> None:
    view = View()
    api = AdminApi(view, Tokens(), frozenset(), Supervisor())
    assert ask("/readyz", api=api)[0].status == 200
    view.said = "look at the member"
    assert ask("/readyz", api=api)[1] == b"ready\nlook at the member\n"
    view.reason = "draining"
    response, body = ask("/readyz", api=api)
    assert (response.status, code_of(body)) == (503, "not_ready")
    assert json.loads(body)["error"]["message"] == "draining"
    assert ask("/livez", api=api)[0].status == 200


def test_the_status_lists_every_problem_with_its_kind_and_the_affected_part() -> None:
    class Troubled(View):
        async def pools(self) -> list[PoolStatus]:
            gone = BackendStatus(name="a", address="x:1", state="unresolved", evidence="no such name")
            return [PoolStatus(name="web", strategy="random", backends=(gone,))]

    known = json.loads(ask("/api/v1/status", api=AdminApi(Troubled(), Tokens(), frozenset(), Supervisor()))[1])
    assert (known["generation"], known["version"]) == (7, __version__)
    found = [(each["kind"], each["pool"], each["backend"], each["text"]) for each in known["problems"]]
    assert found == [
        ("pool_down", "web", "a", "none of its backends is in use; a is unresolved: no such name"),
        ("member_down", None, None, "its data cannot be trusted"),
    ]
    assert all(each["remedy"] for each in known["problems"])
    effect = {"kind": "backend_unresolved", "text": "unresolved: no such name", "pool": "web", "backend": "a"}
    assert known["problems"][0]["effects"] == [effect | {"listener": None, "route": None}]


def test_a_balancer_without_coordination_reports_that_it_has_none() -> None:
    assert json.loads(ask("/api/v1/cluster")[1]) == {"enabled": False}


def test_the_answer_for_pools_contains_the_generation() -> None:
    known = json.loads(ask("/api/v1/pools")[1])
    assert known["generation"] == 7
    assert known["version"] == __version__
    assert known["compiled_parts"].keys() == {
        "data_path",
        "plain_heads",
        "field_lines",
        "access_line",
        "socket_layer",
        "socket_layer_tls",
        "rate_limits",
        "http2",
        "http2_backends",
        "datagram_calls",
        "kernel_cache",
        "quic",
    }
    assert known["pools"][0]["backends"][0]["name"] == "a"
    assert {"state", "weight", "file_weight", "in_flight", "requests", "latency"} <= set(
        known["pools"][0]["backends"][0]
    )


@pytest.mark.parametrize(
    ("host", "accepted"),
    [
        ("127.0.0.1", True),
        ("127.0.0.1:9901", True),
        ("10.1.2.3:80", True),
        ("[::1]:9901", True),
        ("[::1]", True),
        ("localhost", True),
        ("LOCALHOST:9901", True),
        ("localhost.:9901", True),
        ("Admin.Example.com:9901", True),
        ("evil.example.com", False),
        ("localhost.evil.com", False),
        ("127.0.0.1.evil.com", False),
        ("admin.example.com.evil.com", False),
        ("", False),
        ("[evil]:80", False),
        ("a:b:c", False),
    ],
)
def test_only_known_host_names_and_addresses_are_accepted_in_the_field_host(host: str, accepted: bool) -> None:
    api = AdminApi(View(), Tokens(), frozenset({"admin.example.com"}), Supervisor())
    for path in ("/metrics", "/livez", "/nothing"):
        response, body = ask(path, host=host, api=api)
        assert (response.status != 403) is accepted
        if not accepted:
            assert code_of(body) == "host_refused"


@pytest.mark.parametrize(
    ("authorization", "accepted"),
    [
        ("Bearer s3cret", True),
        ("bearer  s3cret", True),
        (None, False),
        ("", False),
        ("Bearer", False),
        ("Bearer s3cre", False),
        ("Bearer s3cret2", False),
        ("Basic s3cret", False),
        ("s3cret", False),
        ("Bearer é", False),
    ],
)
def test_all_paths_except_the_probes_need_a_token(authorization: str | None, accepted: bool) -> None:
    api = AdminApi(View(), Tokens("s3cret"), frozenset(), Supervisor())
    for path in ("/metrics", "/api/v1/pools", "/nothing"):
        response, body = ask(path, authorization=authorization, api=api)
        assert (response.status != 401) is accepted
        if not accepted:
            assert code_of(body) == "token_required"
            assert ("www-authenticate", "Bearer") in response.headers
            assert b"s3cret" not in body
    assert ask("/livez", api=api)[0].status == 200
    assert ask("/readyz", api=api)[0].status == 200


def test_other_tasks_run_while_a_large_answer_is_made() -> None:
    view = View()
    for number in range(5000):
        view.sum.set(metrics.BACKEND_WEIGHT, ("web", f"b{number}"), 1)

    async def scenario() -> int:
        turns, done = 0, False

        async def count() -> None:
            nonlocal turns
            while not done:
                turns += 1
                await asyncio.sleep(0)

        counter = asyncio.create_task(count())
        headers = {"host": "localhost"}
        await whole(
            await AdminApi(view, Tokens(), frozenset(), Supervisor())(Request("GET", "/metrics", "1.1", headers))
        )
        done = True
        await counter
        return turns

    assert asyncio.run(scenario()) >= 5
