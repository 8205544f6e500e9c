"""A cluster with TLS and users: its balancer's own functions, a balancer without a member, and other clients work."""

import http.client
import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination
from balancer.client.errors import RefusedError
from balancer.client.kv import prefix_range
from tests.support.cluster.guarded_balancers import Guarded
from tests.support.cluster.three_balancers import PATIENCE, merged
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get, metric
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.etcd.etcd_users import ROOT_PASSWORD
from tests.support.network.certificates import Pair, authority, issued, tls_files

LB_PASSWORD = "the secret of lb"
DUTY = 'balancer_cluster_duty{duty="compaction"}'


def served(daemon: Daemon, path: str) -> str:
    """Return the name of the backend that answered, or the status if it is not 200."""
    status, body = get(daemon.address("web"), path)
    return body.decode() if status == 200 else str(status)


def call(daemon: Daemon, method: str, path: str, **body: object) -> None:
    """Send a change to the admin address, as the commands do."""
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        connection.request(method, f"/api/v1/{path}", json.dumps(body), daemon.admin_headers)
        answer = connection.getresponse()
        assert answer.status == 200, answer.read().decode() + daemon.stderr


def set_everywhere(daemon: Daemon, pool: str, name: str, state: str) -> None:
    """Do the same as `balancer drain --cluster`, or as `undrain --cluster` if `state` is "active"."""
    call(daemon, "PATCH", f"pools/{pool}/backends/{name}", state=state, cluster=True)


def pools(**prefixes: str) -> dict[str, Any]:
    """Return a configuration with one pool per path. Backends register themselves below the prefix of a pool."""
    return {
        "routes": [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in prefixes],
        "pools": {name: {"backends_from": {"prefix": prefix}} for name, prefix in prefixes.items()},
    }


@pytest.fixture(scope="module")
def origins() -> Iterator[dict[str, str]]:
    """The addresses of backends that answer with their own names."""
    with ExitStack() as stack:
        found = {}
        for name in ("a", "b", "c"):
            origin = stack.enter_context(Origin())
            origin.fallback = partial(_answer, name.encode())
            found[name] = f"127.0.0.1:{origin.port}"
        yield found


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    """A balancer whose cluster has the user `lb`, for a balancer without a member."""
    users = {"lb": (LB_PASSWORD, "/balancer/")}
    with Guarded(tmp_path_factory.mktemp("guarded"), extra=pools(first="/services/first/"), users=users) as made:
        yield made


@pytest.mark.ci
def test_the_balancer_needs_no_extra_settings_for_a_cluster_with_users_and_tls(
    cluster: Guarded, origins: dict[str, str]
) -> None:
    """They work before and after a reload that adds a prefix, and after an upgrade of the daemon."""
    (daemon,) = cluster.daemons.values()
    cluster.run(lambda client: client.put("/services/first/a", origins["a"]))
    cluster.run(lambda client: client.put("/services/second/b", origins["b"]))
    assert wait_until(lambda: served(daemon, "/first") == "a", PATIENCE), daemon.stderr
    assert cluster.run(lambda client: client.get("/balancer/nodes/n1")) is not None
    assert wait_until(lambda: metric(daemon, DUTY) == 1, PATIENCE), daemon.stderr
    set_everywhere(daemon, "first", "a", "drain")
    assert served(daemon, "/first") == "503"

    more = pools(first="/services/first/", second="/services/second/")
    daemon.write(merged(cluster.configuration("n1"), more))
    call(daemon, "POST", "reload")
    assert wait_until(lambda: served(daemon, "/second") == "b", PATIENCE), daemon.stderr
    assert daemon.events("cluster.request_refused") == []  # also while users were enabled

    daemon.forget()
    call(daemon, "POST", "upgrade")
    assert wait_until(lambda: daemon.events("node.joined"), PATIENCE), daemon.stderr
    set_everywhere(daemon, "first", "a", "active")
    cluster.run(lambda client: client.put("/services/second/b", origins["c"]))
    assert wait_until(lambda: (served(daemon, "/first"), served(daemon, "/second")) == ("a", "c"), PATIENCE)
    assert daemon.events("cluster.request_refused") == []


@pytest.mark.ci
def test_a_balancer_without_a_member_can_log_in_to_the_cluster_as_to_an_etcd(
    cluster: Guarded, origins: dict[str, str], tmp_path: Path
) -> None:
    """Its user has the rights that docs/how-to/sharing-an-etcd.md recommends."""
    key, end = (b64encode(text).decode() for text in prefix_range("/services/"))
    role = {"name": "lb", "perm": {"permType": "READ", "key": key, "range_end": end}}
    assert "error" not in cluster.ask("/v3/auth/role/grant", role, token=cluster.token())
    (tmp_path / "password").write_text(f"{LB_PASSWORD}\n")
    etcd = {
        "endpoints": cluster.urls,
        "user": "lb",
        "password_file": str(tmp_path / "password"),
        "tls": {"ca": str(authority().cert_path)},
        "name": "lb1",
    }
    listener = {"listeners": {"web": {"bind": "127.0.0.1:0"}}, "coordination": {"etcd": etcd}}
    with Daemon(merged(listener, pools(third="/services/third/")), tmp_path) as daemon:
        cluster.run(lambda client: client.put("/services/third/c", origins["c"]))
        assert wait_until(lambda: served(daemon, "/third") == "c", PATIENCE), daemon.stderr
        assert wait_until(lambda: len(daemon.events("node.joined")) == 2, PATIENCE), daemon.stderr
        set_everywhere(daemon, "third", "c", "drain")
        assert served(daemon, "/third") == "503"
        assert cluster.run(lambda client: client.get("/balancer/changes/third/c")) is not None


def _answer(name: bytes, talk: Talk, _: Message) -> bool:
    return bool(talk.send(ok(name)))


# ---- certificates of clients


def shop() -> Pair:
    return issued("shop.example", common_name="shop", usage="clientAuth")


def command(cluster: Guarded, *words: str) -> Result:
    """Run a command with the certificate of the user `shop`."""
    options = ["--endpoints", cluster.urls[0]]
    for name, path in tls_files(shop()).items():
        options += [f"--{name}", path]
    return CliRunner().invoke(main, ["cluster", *options, *words])


@pytest.mark.ci
def test_a_client_with_a_certificate_needs_no_password_login(cluster: Guarded, tmp_path: Path) -> None:
    async def works(client: Coordination) -> None:
        await client.put("/shop/a", "1")
        async with client.lock("/shop/lock", ttl=20) as grant:
            assert (await client.txn([grant.guard])).succeeded
        assert await client.roles_of("shop") == ("shop",)
        with pytest.raises(RefusedError, match="permission denied"):
            await client.get("/others")

    assert "permission denied" in command(cluster, "kv", "get", "/shop/a").stderr  # there is no such user yet
    secret = tmp_path / "root.secret"
    secret.write_text(ROOT_PASSWORD)
    as_root = ["--user", "root", "--password-file", str(secret)]
    for words in (
        ["role", "add", "shop"],
        ["role", "grant-permission", "shop", "readwrite", "--prefix", "/shop/"],
        ["user", "add", "shop", "--no-password"],
        ["user", "grant-role", "shop", "shop"],
    ):
        assert command(cluster, *as_root, *words).exit_code == 0  # the password counts, not the certificate
    cluster.run(works, user="", password="", tls=cluster.tls(shop()))
    assert command(cluster, "kv", "get", "/shop/a").stdout == "1\n"
    assert command(cluster, "user", "list").exit_code == 1
