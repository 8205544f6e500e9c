"""The keys of `backends_from.kubernetes`, and the files in the manifests."""

from pathlib import Path

import pytest
import yaml

from balancer.config.load import load
from balancer.config.model import BackendsFrom, KubernetesService, Pool
from balancer.daemon.workers.shutdown import longest
from balancer.errors import ConfigError

HEAD = "listeners: {web: {bind: 127.0.0.1:80}}\nroutes: [{name: all, pool: a}]\n"


def pool(source: str, keys: str = "") -> Pool:
    text = f"{HEAD}pools: {{a: {{backends_from: {{kubernetes: {source}}}, {keys}}}}}"
    return load(text.encode(), "f.yaml", {}, base="/etc").config.pools[0]


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("shop", KubernetesService(service="shop")),
        ("shop:http", KubernetesService(service="shop", port="http")),
        ("shop:8080", KubernetesService(service="shop", port=8080)),
        (
            "{service: s, namespace: n, kubeconfig: k, context: c, max_connections: 4}",
            KubernetesService(service="s", namespace="n", kubeconfig="/etc/k", context="c", max_connections=4),
        ),
    ],
)
def test_forms(source: str, expected: KubernetesService) -> None:
    assert pool(source).backends_from == BackendsFrom(kubernetes=expected)


def test_the_file_may_have_only_a_backup() -> None:
    assert pool("shop", "backends: [{address: 10.0.0.1:80, backup: true}]").backends[0].backup


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("shop.prod.svc", "namespace: prod"),
        ("prod/shop:80", "namespace: prod"),
        ("http://shop", "namespace: prod"),
        ("Shop", "lower-case"),
        ("shop:0", "1 to 65535"),
        ("{port: http}", "service"),
        ("{service: shop, namespace: ../x}", "not a name"),
        ("{service: shop, context: c}", "add kubeconfig"),
        ("shop, prefix: /a/", "two sources"),
    ],
)
def test_mistakes(source: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        pool(source)


@pytest.mark.parametrize(
    ("other", "protocols"), [("", ("UDP",)), ("tcp: {bind: 127.0.0.1:53, tcp: a}", ("TCP", "UDP"))]
)
def test_the_listeners_decide_the_protocols(other: str, protocols: tuple[str, ...]) -> None:
    text = "listeners: {udp: {bind: 127.0.0.1:53, udp: a}, %s}\npools: {a: {backends_from: {kubernetes: dns}}}"
    source = load((text % other).encode(), "f.yaml", {}).config.pools[0].backends_from
    assert source == BackendsFrom(kubernetes=KubernetesService(service="dns", protocols=protocols))


@pytest.mark.parametrize(("binds", "message"), [("", "needs an address"), ('127.0.0.1:1, "[::]:1"', "token_file")])
def test_each_admin_address_is_checked(binds: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load(f"{HEAD}pools: {{a: {{backends: [a:1]}}}}\nadmin: {{bind: [{binds}]}}".encode(), "f.yaml", {})


@pytest.mark.parametrize("name", ["deployment", "statefulset"])
@pytest.mark.parametrize("address", ["10.0.0.1", "fd00::1"])
def test_the_file_of_a_manifest_fits_its_pod(project: Path, name: str, address: str) -> None:
    files, workload, *_ = yaml.safe_load_all((project / f"config/kubernetes/{name}.yaml").read_text())
    config = load(files["data"]["balancer.yaml"].encode(), name, {"POD_NAME": "balancers-2", "POD_IP": address}).config
    for binds in (config.admin.binds, config.listeners[0].bind):
        assert [bind.host for bind in binds] == ["0.0.0.0", "::"]
    assert config.admin.read_token_file
    spec = workload["spec"]["template"]["spec"]
    assert spec["terminationGracePeriodSeconds"] > longest(config)
    assert {"name": "admin", "containerPort": config.admin.bind.port} in spec["containers"][0]["ports"]
