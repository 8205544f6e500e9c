"""What the commands of `balancer cluster` print if they do not reach the cluster."""

import asyncio
import socket

import pytest
from click.testing import CliRunner

from balancer.cli.cluster import access as cluster_access
from balancer.cli.main import main
from tests.support.cluster.coordination_fake import FakeGateway, ok, refused
from tests.support.network.certificates import issued

INVALID = "127.0.0.1:port"
"""An address that fails at once, without a connection."""


def test_the_error_explains_how_to_set_an_address_only_if_none_is_set(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(cluster_access.ENDPOINTS, raising=False)
    monkeypatch.setattr(cluster_access, "DEFAULT", INVALID)
    hint = "Set the address of the cluster with --endpoints URL,... or BALANCER_ENDPOINTS."
    runner = CliRunner()
    by_default = runner.invoke(main, ["cluster", "kv", "get", "a"])
    assert hint in by_default.stderr
    for given in (
        runner.invoke(main, ["cluster", "--endpoints", INVALID, "kv", "get", "a"]),
        runner.invoke(main, ["cluster", "kv", "get", "a"], env={cluster_access.ENDPOINTS: INVALID}),
    ):
        assert given.exit_code == by_default.exit_code == 2
        assert INVALID in given.stderr
        assert hint not in given.stderr


@pytest.mark.parametrize("wait", [(), ("--wait", "1")])
def test_the_status_names_an_unreachable_address_only_once_in_its_line(wait: tuple[str, ...]) -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))  # refuses connections, and no other program can take it
        silent = f"127.0.0.1:{bound.getsockname()[1]}"
        result = CliRunner().invoke(main, ["cluster", "--endpoints", silent, "status", *wait])
    assert result.exit_code == 2
    assert result.stdout.splitlines()[-1] == f"  http://{silent}: Connection refused"


@pytest.mark.ci
def test_the_status_shows_the_missing_members_without_a_majority() -> None:
    async def scenario(silent: str) -> None:
        async with FakeGateway() as gateway:
            members = [
                {"ID": "1", "name": "n1", "clientURLs": [gateway.url]},
                {"ID": "2", "name": "n2", "clientURLs": [silent]},
                {"ID": "3", "name": "n3"},
            ]
            gateway.on("/v3/maintenance/status", ok(header={"member_id": "1"}))
            gateway.on("/v3/kv/range", refused(503, 14, "etcdserver: no leader"))
            gateway.on("/v3/cluster/member/list", ok(members=members))
            words = ["cluster", "--endpoints", gateway.url, "status"]
            result = await asyncio.to_thread(CliRunner().invoke, main, words)
            assert result.exit_code == 1
            assert result.stdout.splitlines()[1].split()[:2] == [gateway.url, "n1"]
            assert f"{silent}: Connection refused" in result.stdout
            assert "reach their client addresses: n3" in result.stdout

    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        asyncio.run(scenario(f"http://127.0.0.1:{bound.getsockname()[1]}"))


def test_the_error_names_the_user_of_a_refused_certificate() -> None:
    """Operators often enable users, but forget to add the users in their client certificates."""
    pair = issued(common_name="deploy", usage="clientAuth")

    async def scenario() -> None:
        async with FakeGateway() as gateway:
            for path in ("/v3/kv/range", "/v3/maintenance/status"):
                gateway.on(path, refused(403, 7, "etcdserver: permission denied"))
            access = ["cluster", "--endpoints", gateway.url, "--cert", str(pair.cert_path), "--key", str(pair.key_path)]
            for words in (["kv", "get", "a"], ["status"]):
                result = await asyncio.to_thread(CliRunner().invoke, main, [*access, *words])
                assert result.exit_code == 1
                assert "names the user deploy" in result.output
                assert "user add deploy --no-password" in result.output

    asyncio.run(scenario())


@pytest.mark.parametrize("options", [[], ["--json"]])
@pytest.mark.parametrize(
    ("refusal", "verdict"),
    [
        ("etcdserver: user name is empty", "it is not known whether the cluster can write: "),
        ("etcdserver: corrupt cluster", "the cluster cannot write now: "),
    ],
)
def test_a_missing_user_is_not_reported_as_a_failed_write(refusal: str, verdict: str, options: list[str]) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            gateway.on("/v3/maintenance/status", ok(header={"member_id": "2"}, leader="2"))
            gateway.on("/v3/kv/range", refused(400, 3, refusal))
            words = ["cluster", "--endpoints", gateway.url, "status", *options]
            result = await asyncio.to_thread(CliRunner().invoke, main, words)
            assert result.exit_code == 1
            assert verdict + refusal in (result.stderr if options else result.stdout)

    asyncio.run(scenario())
