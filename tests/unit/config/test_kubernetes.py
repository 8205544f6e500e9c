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


@pytest.mark.parametrize("name", ["deployment", "statefulset"])
def test_the_file_of_a_manifest_fits_its_pod(project: Path, name: str) -> None:
    files, workload, *_ = yaml.safe_load_all((project / f"config/kubernetes/{name}.yaml").read_text())
    config = load(files["data"]["balancer.yaml"].encode(), name, {"POD_NAME": "balancers-2"}).config
    spec = workload["spec"]["template"]["spec"]
    assert spec["terminationGracePeriodSeconds"] > longest(config)
    assert {"name": "admin", "containerPort": config.admin.bind.port} in spec["containers"][0]["ports"]
