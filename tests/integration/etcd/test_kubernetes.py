"""Kubernetes' API server keeps its objects in three members, and its watches miss nothing when the leader is killed."""

import json
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

import httpx
import pytest

from loadtest.harness.processes import running, said
from tests.support.daemons.daemon import wait_until
from tests.support.etcd.three_members import kill_leader, three_members
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

OBJECTS = 1000
KILLS = 3
PATIENCE = 200.0
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
TOKEN = "the-token-of-the-test"


@contextmanager
def api_server(folder: Path, urls: Sequence[str], *, watch_cache: bool) -> Iterator[httpx.Client]:
    """Run kube-apiserver on loopback. Yields a client with all rights as soon as it is ready."""
    (port,) = free_ports(1)
    pair, signer = issued("127.0.0.1"), issued("accounts", key="rsa")
    (folder / "tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
    argv = [
        str(require_program("kube-apiserver")),
        *(f"--etcd-servers={','.join(urls)}", f"--watch-cache={watch_cache}".lower()),
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
        *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24"),
        *(f"--tls-cert-file={pair.cert_path}", f"--tls-private-key-file={pair.key_path}"),
        *("--token-auth-file=tokens.csv", "--service-account-issuer=https://127.0.0.1"),
        *(f"--service-account-key-file={signer.key_path}", f"--service-account-signing-key-file={signer.key_path}"),
    ]
    client = httpx.Client(
        base_url=f"https://127.0.0.1:{port}",
        headers={"authorization": f"Bearer {TOKEN}"},
        verify=ssl.create_default_context(cafile=authority().cert_path),
        timeout=PATIENCE,
        trust_env=False,
    )

    def ready() -> bool:
        try:
            return all(client.get(path).is_success for path in ("/readyz", "/api/v1/namespaces/default"))
        except httpx.TransportError:
            return False

    with running(argv, core=None, folder=folder, stdout=subprocess.DEVNULL), client:
        assert wait_until(ready, PATIENCE), said(folder)
        yield client


def create(client: httpx.Client, name: str) -> None:
    """A write whose member died has an unknown outcome. So it is repeated, and then may find its own object."""
    body = {"metadata": {"name": name}, "data": {"name": name}}
    assert wait_until(lambda: client.post(CONFIG_MAPS, json=body).status_code in (201, 409), PATIENCE)


def listed(client: httpx.Client) -> list[dict[str, Any]]:
    """All objects, read in pages."""
    items, token = [], ""
    while True:
        page = client.get(CONFIG_MAPS, params={"limit": 150, "continue": token}).raise_for_status().json()
        items += page["items"]
        if not (token := page["metadata"].get("continue")):
            return items


def watched(client: httpx.Client, version: str, count: int) -> list[dict[str, Any]]:
    """The first events after `version`. They all come from one request."""
    query = {"watch": "true", "resourceVersion": version, "timeoutSeconds": 600}
    with client.stream("GET", CONFIG_MAPS, params=query) as response:
        return [json.loads(line) for line in islice(response.raise_for_status().iter_lines(), count)]


def identity(item: dict[str, Any]) -> tuple[int, str]:
    return int(item["metadata"]["resourceVersion"]), item["data"]["name"]


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("kind", "watch_cache"), [("ours", True), ("ours", False), ("etcd", True)])
def test_kubernetes_misses_no_event_while_leaders_are_killed(tmp_path: Path, kind: str, watch_cache: bool) -> None:
    names = [f"object-{number:04}" for number in range(OBJECTS)]
    with (
        ThreadPoolExecutor(1) as watcher,
        ThreadPoolExecutor(4) as writers,
        three_members(kind, tmp_path) as members,
        api_server(tmp_path, members.urls, watch_cache=watch_cache) as client,
    ):
        version = client.get(CONFIG_MAPS).raise_for_status().json()["metadata"]["resourceVersion"]
        watch = watcher.submit(watched, client, version, OBJECTS)
        for share in range(KILLS):
            writes = [writers.submit(create, client, name) for name in names[share::KILLS]]
            writes[len(writes) // 4].result()
            killed = kill_leader(members)
            for write in writes:
                write.result()
            members.restart(killed)
        items, events = listed(client), watch.result(PATIENCE)
    assert [item["metadata"]["name"] for item in items] == names
    assert [event for event in events if event["type"] != "ADDED"] == []
    assert [identity(event["object"]) for event in events] == sorted(map(identity, items))
