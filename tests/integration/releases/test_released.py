"""New versions keep what released versions promised: configurations, commands, logs, metrics and stored data.

See tests/released/README.md. Keys below /balancer/ belong to the balancer itself, and may change.
"""

import base64
import http.client
import inspect
import json
import os
import pkgutil
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest

from balancer.config.load import load
from balancer.config.model.access_log_fields import FORMATS, FURTHER
from balancer.config.schema.access_log import AccessLog
from tests.released.interfaces import FOLDER, LISTS, promised
from tests.support.cluster import zookeeper as zk
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.network.ports import free_ports

RELEASE_FOLDERS = [store.parent for store in sorted(FOLDER.glob("*/store.tar.xz"))]
# A store of Raft is in the folder of its release, and a store of Paxos in the subfolder `paxos`.
STORES = [
    pytest.param(folder, engine, id=f"{release.name}-{engine}")
    for release in RELEASE_FOLDERS
    for engine, folder in (("raft", release), ("paxos", release / "paxos"))
    if folder.is_dir()
]
ZEROS = bytes(64 * 1024)
BLOCK_AND_MAINTENANCE_END = 1830883825  # 2028-01-07, as stored in `site.tar.xz`


def test_released_configurations_are_accepted() -> None:
    files = [file for file in sorted(FOLDER.glob("*/config/**/*.yaml")) if "\nlisteners:" in file.read_text()]
    assert len(files) > 20
    for file in files:
        load(file.read_bytes(), str(file), {"HOME": "/root"}, cores=2, base=str(file.parent))


@pytest.mark.parametrize("name", ["keys.txt", "commands.txt", "events.txt", "metrics.txt"])
def test_all_released_names_exist(name: str) -> None:
    assert promised(name)
    assert promised(name) - set(LISTS[name]()) == set()


def test_names_and_parameters_of_the_released_clients_exist() -> None:
    assert promised("client.txt")
    for line in promised("client.txt"):
        name, _, parameter = line.partition(" ")
        named = pkgutil.resolve_name(name)
        assert not parameter or parameter in inspect.signature(named).parameters, line


def test_access_log_lines_have_all_released_fields(project: Path, tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    answer = {"name": "all", "respond": {"body": "hello"}}
    configuration = {"listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": [answer], "log": {"access": str(log)}}
    with Daemon(configuration, tmp_path) as daemon:
        assert get(daemon.address("web"), "/")[0] == 200
        assert wait_until(lambda: log.read_text().endswith("\n"), PATIENCE)
    chosen = {*FURTHER, *FORMATS, *AccessLog.model_fields}  # the configuration can ask for these
    page = (project / "docs/how-to/logs.md").read_text()
    missing = promised("access-log.txt") - json.loads(log.read_text()).keys() - chosen
    assert {word for word in missing if f"`{word}`" not in page} == set(), "the page explains variables of nginx"


@pytest.mark.parametrize(("folder", "engine"), STORES)
def test_a_new_release_keeps_stored_keys_nodes_users_and_live_changes(
    folder: Path, engine: str, tmp_path: Path
) -> None:
    unpack_store(folder, tmp_path)
    peer, client, zookeeper = free_ports(3)
    embedded = {
        "engine": engine,
        "name": "n1",
        "members": {"n1": f"127.0.0.1:{peer}"},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(tmp_path / "data"),
    }
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "p"}],
        "pools": {"p": {"backends": ["127.0.0.1:23119", "127.0.0.1:23118"]}},
        "coordination": {"embedded": embedded},
    }
    expected = json.loads((folder / "expected.json").read_text())
    if "nodes" in expected:
        embedded["zookeeper"] = f"127.0.0.1:{zookeeper}"
    with Daemon(configuration, tmp_path) as daemon:
        assert wait_until(lambda: kv(client, "/v3/kv/range", {"key": encoded(b"x")}), PATIENCE)
        answer = kv(client, "/v3/kv/range", {"key": encoded(b"\0"), "range_end": encoded(b"\0")})
        assert int(answer["header"]["revision"]) >= expected["revision"]
        assert own(stored(answer)) == own(expected["keys"])
        pools = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
        backends = {one["name"]: one for one in pools[0]["backends"]}
        assert backends["127.0.0.1:23119"]["weight"] == 7
        assert backends["127.0.0.1:23118"]["state"] == "drained"
        if "nodes" in expected:
            check_nodes(embedded["zookeeper"], expected["nodes"])
        users = expected.get("users")
        if users is not None:
            roles = {name: (kv(client, "/v3/auth/user/get", {"name": name}) or {}).get("roles") for name in users}
            assert roles == users
            assert kv(client, "/v3/auth/enable", {}, daemon.admin_headers) is not None
            assert kv(client, "/v3/auth/authenticate", {"name": "ann", "password": "secret-of-ann"})["token"]
            assert kv(client, "/v3/auth/authenticate", {"name": "ann", "password": "another"}) is None


@pytest.mark.parametrize(
    "release", [release for release in RELEASE_FOLDERS if (release / "deployment").is_dir()], ids=lambda path: path.name
)
def test_a_new_release_keeps_a_finished_deployment(release: Path, tmp_path: Path) -> None:
    shutil.copytree(release / "deployment/run", tmp_path / "run")
    (tmp_path / "run").chmod(0o700)
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": ["127.0.0.1:23531"]}},
    }
    with Daemon(configuration, tmp_path) as daemon:
        [pool] = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
        assert [one["name"] for one in pool["backends"] if one["state"] != "drained"] == ["127.0.0.1:23532"]


@pytest.mark.parametrize("source", ["cluster", "state directory"])
@pytest.mark.parametrize("fleet", sorted(FOLDER.glob("*/fleet")), ids=lambda path: path.parent.name)
def test_a_new_release_keeps_a_shared_configuration_and_its_deployment(
    fleet: Path, source: str, tmp_path: Path
) -> None:
    unpack_store(fleet, tmp_path)
    web, *ports = free_ports(4)
    peer, client, absent = (f"127.0.0.1:{port}" for port in ports)
    if source == "cluster":
        shutil.rmtree(tmp_path / "run")
        embedded = {"name": "n1", "members": {"n1": peer}, "client": client, "data_dir": str(tmp_path / "data")}
        coordination = {"embedded": embedded | {"engine": "raft"}}
    else:
        (tmp_path / "run").chmod(0o700)
        coordination = {"etcd": {"endpoints": [f"http://{absent}"]}}
    configuration = {
        "admin": {"bind": "127.0.0.1:0", "token_file": str(tmp_path / "token")},
        "include": ["cluster:site"],
        "coordination": coordination,
    }
    headers = {"Authorization": f"Bearer {(tmp_path / 'token').read_text().strip()}"}

    def used_backends() -> list[str]:
        with urlopen(Request(f"{daemon.admin}/api/v1/pools", headers=headers), timeout=PATIENCE) as response:
            pools = json.load(response)["pools"]
        return [one["name"] for pool in pools for one in pool["backends"] if one["state"] != "drained"]

    with Daemon(configuration, tmp_path, environ={"PORT": str(web)}) as daemon:
        assert wait_until(lambda: used_backends() == ["127.0.0.1:23532"], PATIENCE), daemon.stderr
        assert wait_until(lambda: get(daemon.admin_address, "/readyz")[0] == 200, PATIENCE)
        assert get(("127.0.0.1", web), "/word") == (200, b"second")


@pytest.mark.real_part("unshare", "ip")
@pytest.mark.timeout(300)
@pytest.mark.parametrize("site", sorted(FOLDER.glob("*/site.tar.xz")), ids=lambda path: path.parent.name)
def test_a_new_release_keeps_the_site_of_a_cluster_with_a_token(site: Path, project: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    program = [sys.executable, "-m", "tests.integration.releases.stored_site", str(site)]
    done = subprocess.run(["unshare", "--net", "--mount", *program], cwd=project, stdout=subprocess.PIPE, check=True)
    have_expired = time.time() > BLOCK_AND_MAINTENANCE_END
    assert json.loads(done.stdout) == {
        "backends": ["deployed"],
        "banned by the secret": 403,
        "blocked": 200 if have_expired else 403,
        "in maintenance": 200 if have_expired else 503,
        "history": True,
        "configuration": True,
        "secret": True,
    }


def unpack_store(folder: Path, target: Path) -> None:
    """The logs are mostly zeros, which stay holes. Writing them would take longer than the rest of a test."""
    with tarfile.open(folder / "store.tar.xz") as archive:
        for entry in archive:
            if not entry.name.endswith(".log"):
                archive.extract(entry, target, filter="data")
                continue
            with archive.extractfile(entry) as log, (target / entry.name).open("wb") as copy:
                while part := log.read(len(ZEROS)):
                    if part == ZEROS:
                        copy.seek(len(part), os.SEEK_CUR)
                    else:
                        copy.write(part)
                copy.truncate()


def check_nodes(address: str, expected: dict[str, list[Any]]) -> None:
    assert wait_until(lambda: zk.serves(address), PATIENCE)
    with zk.Client(address) as client:
        assert dict(nodes_below(client, "")) == expected
        for queue in ("/old/queue", "/new/queue"):  # the release has made five items in each
            assert client.call(zk.create(f"{queue}/item-", flags=zk.SEQUENTIAL)).body == f"{queue}/item-0000000005"


def nodes_below(client: zk.Client, parent: str) -> Iterator[tuple[str, list[Any]]]:
    """The data, zxids, versions and number of ACL entries of each node that a client has made."""
    for name in client.call(zk.get_children(parent or "/")).body:
        if (path := f"{parent}/{name}") != "/zookeeper":
            data, stat = client.call(zk.get_data(path)).body
            entries, _ = client.call(zk.get_acl(path)).body
            yield path, [data.decode(), stat.czxid, stat.mzxid, stat.version, stat.cversion, len(entries)]
            yield from nodes_below(client, path)


def kv(port: int, path: str, body: dict[str, str], headers: dict[str, str] | None = None) -> Any:
    """The answer of the API of a member, or None if it does not answer yet."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        try:
            connection.request("POST", path, json.dumps(body), headers or {})
            response = connection.getresponse()
            text = response.read()
        except OSError:
            return None
        return json.loads(text) if response.status == 200 else None


def encoded(text: bytes) -> str:
    return base64.b64encode(text).decode()


def stored(answer: Any) -> dict[str, list[Any]]:
    """The stored value, revisions and version of each key. A long value is replaced by its length."""
    found = {}
    for one in answer["kvs"]:
        value = base64.b64decode(one.get("value", ""))
        shown = value.decode() if len(value) < 1000 else len(value)
        numbers = (int(one[name]) for name in ("create_revision", "mod_revision", "version"))
        found[base64.b64decode(one["key"]).decode()] = [shown, *numbers]
    return found


def own(keys: dict[str, list[Any]]) -> dict[str, list[Any]]:
    """The keys that belong to users."""
    return {key: value for key, value in keys.items() if not key.startswith("/balancer/")}
