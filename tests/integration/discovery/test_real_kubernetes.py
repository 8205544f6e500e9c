"""The manifests of config/kubernetes/ with a real API server, real controllers, and processes as pods.

The test runs this module in namespaces of its own, in which /run is empty and no other machine can be reached.
"""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from balancer.daemon.sources.kubernetes.api import ApiError, Scope, SliceApi
from tests.integration.discovery.control_plane import CORE, NAMESPACE, PATIENCE, URL, ControlPlane
from tests.integration.discovery.fake_kubelet import NETWORK, FakeKubelet, Pod
from tests.support.clients.steady_load import SteadyLoad
from tests.support.containers import container_application
from tests.support.containers.kubernetes_api import kubeconfig
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import configuration, get
from tests.support.network.certificates import issued

READ_SECRET = "0f1e2d3c4b5a6978" * 4
READ_TOKEN = f"--from-literal=read-token={READ_SECRET}"
MANIFESTS = Path(__file__).parents[3] / "config" / "kubernetes"
SECRET = "0123456789abcdef" * 4
SHOP = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: shop}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: shop}}}}
  template:
    metadata: {{labels: {{app: shop}}}}
    spec:
      containers:
        - name: shop
          image: shop
          command: [python, -IS, {container_application.__file__}, "8000"]
          ports: [{{name: web, containerPort: 8000}}]
          readinessProbe: {{httpGet: {{path: /, port: web}}}}
          lifecycle: {{preStop: {{sleep: {{seconds: 5}}}}}}
"""


def admin(pod: Pod, path: str) -> Any:
    headers = {"authorization": f"Bearer {READ_SECRET}"}
    url = f"http://{pod.address}:9901/api/v1/{path}"
    return httpx.get(url, headers=headers, timeout=PATIENCE, trust_env=False, verify=False).raise_for_status().json()


def problems(pod: Pod) -> list[str]:
    return [one["kind"] for one in admin(pod, "status")["problems"] if one["subject"] == "kubernetes"]


def backends(pod: Pod) -> set[str]:
    return {backend["name"] for backend in admin(pod, "pools")["pools"][0]["backends"]}


def terminating(pod: Pod) -> set[str]:
    return {backend["name"] for backend in admin(pod, "pools")["pools"][0]["backends"] if backend["terminating"]}


def answering(pod: Pod, requests: int) -> set[str]:
    return {get((pod.address, 8080), "/")[1].decode() for _ in range(requests)}


class Scene:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self.plane = ControlPlane(folder, stack)
        self.kubelet = FakeKubelet(self.plane, folder / "pods")
        self.kubectl = self.plane.kubectl

    def until(self, condition: Callable[[], object]) -> None:
        def holds() -> object:
            self.kubelet.sync()
            return condition()

        assert wait_until(holds, PATIENCE)

    def ready(self, app: str, count: int) -> list[Pod]:
        self.until(lambda: [(pod.ready, pod.stop_at) for pod in self.kubelet.pods(app)] == [(True, None)] * count)
        return self.kubelet.pods(app)

    def scale(self, count: int, balancer: Pod) -> None:
        self.kubectl("scale", "deployment/shop", f"--replicas={count}")
        names = {pod.name for pod in self.ready("shop", count)}
        self.until(lambda: backends(balancer) == names)
        self.until(lambda: answering(balancer, 10 * count) == names)


def install(scene: Scene) -> list[Pod]:
    scene.kubectl("apply", "-f-", given=SHOP)
    scene.kubectl("expose", "deployment/shop", "--port=80", "--target-port=web")
    scene.kubectl("label", "namespace/default", "pod-security.kubernetes.io/warn=restricted")
    scene.kubectl("apply", "--namespace=default", "--dry-run=server", "--validate=strict", f"-f{MANIFESTS}")
    scene.kubectl("create", "secret", "generic", "balancer", f"--from-literal=admin-token={SECRET}", READ_TOKEN)
    scene.kubectl("apply", f"-f{MANIFESTS}/rights.yaml", f"-f{MANIFESTS}/deployment.yaml")
    scene.kubectl("delete", "rolebinding/balancer")
    scene.ready("shop", 2)
    scene.until(lambda: [pod.probe("livenessProbe") for pod in scene.kubelet.pods("balancer")] == [True, True])
    first = scene.kubelet.pods("balancer")[0]
    scene.until(lambda: b"has not listed" in get((first.address, 9901), "/readyz")[1] and problems(first))
    assert "needs a Role" in first.run("balancer", "status").stdout
    scene.kubectl("apply", f"-f{MANIFESTS}/rights.yaml")
    return scene.ready("balancer", 2)


def change_pods(scene: Scene, balancer: Pod) -> None:
    old = backends(balancer)
    scene.kubectl("rollout", "restart", "deployment/shop")
    scene.until(lambda: not old & backends(balancer))
    scene.scale(2, balancer)
    scene.scale(20, balancer)
    # Without the kubelet's work, the deleted pods keep running.
    scene.kubectl("scale", "deployment/shop", "--replicas=2")
    assert wait_until(lambda: len(terminating(balancer)) == 18, PATIENCE)
    assert wait_until(lambda: answering(balancer, 40) == backends(balancer) - terminating(balancer), PATIENCE)
    scene.scale(2, balancer)


def change_the_file(scene: Scene, balancer: Pod) -> None:
    text = scene.plane.call("GET", f"{CORE}/configmaps/balancer")["data"]["balancer.yaml"]
    for word in ("one", "two"):
        route = f"routes:\n  - {{name: new, match: {{path: /{word}}}, respond: {{status: 201}}}}"
        scene.plane.call(
            "PATCH", f"{CORE}/configmaps/balancer", {"data": {"balancer.yaml": text.replace("routes:", route)}}
        )
        scene.kubelet.update_volumes()
        scene.until(partial(has_route, balancer, f"/{word}"))


def has_route(balancer: Pod, path: str) -> bool:
    return get((balancer.address, 8080), path)[0] == 201


def lose_the_api_server(scene: Scene, balancer: Pod, restarted: Pod) -> None:
    scene.kubelet.rotate_tokens()
    scene.plane.api_server.kill()
    assert wait_until(lambda: problems(balancer) == ["kubernetes_api"], PATIENCE)
    restarted.process.kill()
    restarted.process.wait()
    assert wait_until(lambda: not restarted.probe("livenessProbe"), PATIENCE)
    restarted.start()
    assert wait_until(restarted.probe, PATIENCE)
    assert get((restarted.address, 8080), "/")[1].decode() in backends(balancer) == backends(restarted)
    scene.plane.compact()
    scene.plane.start_api_server()
    scene.scale(3, balancer)
    scene.until(lambda: not problems(balancer))


def log_in_from_outside(scene: Scene) -> None:
    pair = issued("outside", common_name=f"system:serviceaccount:{NAMESPACE}:balancer")
    path = scene.folder / "outside.kubeconfig"
    path.write_text(kubeconfig(URL, {"client-certificate": str(pair.cert_path), "client-key": str(pair.key_path)}))
    pool = {"backends_from": {"kubernetes": {"service": "shop", "port": 8000, "kubeconfig": str(path)}}}
    file = configuration(workers=1) | {"routes": [{"name": "all", "pool": "shop"}], "pools": {"shop": pool}}
    with Daemon(file, scene.folder) as daemon:
        scene.until(lambda: get(daemon.address("web"), "/")[1].startswith(b"shop-"))

    async def watch_from_a_compacted_version() -> None:
        with closing(SliceApi(Scope(str(path), None, None, frozenset({"shop"})))) as api:
            await api.watch("1", 30, lambda *_: None)

    with pytest.raises(ApiError, match="answers 410"):
        asyncio.run(watch_from_a_compacted_version())


def stop(scene: Scene, balancer: Pod) -> None:
    """Clients go on for a while after the pod has begun to stop, as they do until each node knows."""
    with SteadyLoad((balancer.address, 8080), clients=4) as load:
        scene.kubectl("scale", "deployment/balancer", "--replicas=0")
        scene.until(lambda: not balancer.ready)
        load.go_on(200)
    assert load.failures == []
    scene.ready("balancer", 0)


def run_three_members(scene: Scene) -> None:
    scene.kubectl("create", "secret", "generic", "balancers", f"--from-literal=cluster.token={SECRET}", READ_TOKEN)
    scene.kubectl("apply", f"-f{MANIFESTS}/statefulset.yaml")
    first = scene.ready("balancers", 3)[0]
    check(first)
    scene.until(lambda: first.run("balancer", "cluster", "status").returncode == 0)
    first.run("balancer", "cluster", "kv", "put", "greeting", "hello").check_returncode()
    scene.kubectl("delete", f"pod/{first.name}", "--wait=false")
    [moved] = [pod for pod in scene.ready("balancers", 3) if pod.name == first.name]
    assert moved.address != first.address
    assert get((moved.address, 8080), "/")[0] == 200
    scene.until(lambda: moved.run("balancer", "cluster", "status").returncode == 0)
    assert "hello" in moved.run("balancer", "cluster", "kv", "get", "greeting").stdout


def add_a_fourth_member(scene: Scene) -> None:
    first = scene.kubelet.pods("balancers")[0]
    scene.kubectl("scale", "statefulset/balancers", "--replicas=4")
    fourth = scene.ready("balancers", 4)[-1]
    scene.until(lambda: "hello" in fourth.run("balancer", "cluster", "kv", "get", "greeting").stdout)
    scene.kubectl("scale", "statefulset/balancers", "--replicas=3")
    scene.ready("balancers", 3)
    status = first.run("balancer", "cluster", "status")
    assert (status.returncode, f"{fourth.name} is away" in status.stdout) == (0, True), status
    scene.until(lambda: len(admin(first, "cluster/balancers")["balancers"]) == 3)
    assert "member_lost" not in [problem["kind"] for problem in admin(first, "status")["problems"]]


def end_all_pods(scene: Scene, balancer: Pod) -> None:
    names = backends(balancer)
    scene.kubectl("scale", "deployment/shop", "--replicas=0")
    assert wait_until(lambda: terminating(balancer) == names, PATIENCE)
    assert answering(balancer, 30) == names


def check(pod: Pod) -> None:
    result = pod.run("balancer", "check", pod.container["command"][-1])
    assert (result.returncode, "warning" in result.stdout + result.stderr) == (0, False), result


def play(folder: Path) -> None:
    with ExitStack() as stack:
        scene = Scene(folder, stack)
        balancer, other = install(scene)
        # A POST is not repeated after it was sent, so retries hide less.
        with SteadyLoad((balancer.address, 8080), clients=4, sent=b"") as load:
            check(balancer)
            change_pods(scene, balancer)
            change_the_file(scene, balancer)
            lose_the_api_server(scene, balancer, other)
            load.go_on(100)
        print(f"{load.answered} answers, {len(load.failures)} failures", flush=True)
        assert load.failures == [], load.failures[:5]
        log_in_from_outside(scene)
        stop(scene, balancer)
        run_three_members(scene)
        add_a_fourth_member(scene)
        end_all_pods(scene, scene.kubelet.pods("balancers")[0])


@pytest.mark.full
@pytest.mark.timeout(960)
@pytest.mark.real_part("kube-apiserver", "kube-controller-manager", "kubectl", "etcd", "unshare", "nsenter", "ip")
def test_the_manifests_lose_no_request(tmp_path: Path) -> None:
    script = f'mount -t tmpfs none /run && {NETWORK} && "$0" -m {__name__} "$1"'
    namespaces = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
    subprocess.run([*namespaces, "sh", "-c", script, sys.executable, tmp_path], timeout=900, check=True)


if __name__ == "__main__":
    play(Path(sys.argv[1]))
