"""Runs the pods of a real API server as processes, in place of a scheduler, a kubelet and the DNS of Kubernetes.

Each pod has its own address, user, volumes, service account and a read-only root. Its image is ignored. The kubelet
works only during `sync`. Only for network and process namespaces of the test's own.
"""

import base64
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.integration.discovery.control_plane import CORE, HOST, NAMESPACE, PATIENCE, PORT, ControlPlane
from tests.support.containers.kubernetes_api import Json
from tests.support.daemons.queries import get
from tests.support.network.certificates import authority

# Without a fixed MAC address, a bridge would change it as pods come.
NETWORK = (
    "ip link set lo up && ip link add name pods address 02:00:00:00:00:01 up type bridge && "
    f"ip address add {HOST}/24 dev pods"
)


def project(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write a volume as a kubelet does: each file is a link into `..data`, which is a link that it replaces."""
    data = folder / "..data"
    old = data.resolve() if data.exists() else None
    new = Path(tempfile.mkdtemp(prefix="..", dir=folder))
    for name, content in files.items():
        (new / name).write_bytes(content)
    (folder / "..data_tmp").symlink_to(new.name)
    (folder / "..data_tmp").replace(data)
    for name in files:
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    if old is not None:
        shutil.rmtree(old)


@dataclass
class Pod:
    name: str
    app: str
    spec: Json
    address: str
    folder: Path
    ready: bool | None = None
    stop_at: float | None = None

    @property
    def container(self) -> Json:
        return dict(self.spec["containers"][0])

    def command(self, *argv: str) -> list[str]:
        """A command that runs `argv` inside the pod."""
        variables = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": PORT}
        variables |= {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
        fields = {"metadata.name": self.name, "status.podIP": self.address}
        for one in self.container.get("env", ()):
            variables[one["name"]] = one.get("value") or fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
        steps = [f"hostname {self.name}", f"mount --bind {self.folder.parent}/etc /etc"]
        steps += [f"mount -t tmpfs none {path}" for path in ("/run", "/var/lib")]
        for mount in self.container["volumeMounts"]:
            mode = "ro" if mount.get("readOnly") else "rw"
            steps.append(f"mount --mkdir --bind -o {mode} {self.folder / mount['name']} {mount['mountPath']}")
        steps += [f"mount -o remount,bind,ro {path}" for path in ("/etc", "/var/lib", "/run", "/")]
        user = self.spec.get("securityContext", {}).get("runAsUser", 0)
        inner = ["unshare", f"--map-user={user}", f"--map-group={user}", "env", "-i"]
        inner += [*(f"{name}={value}" for name, value in variables.items()), *argv]
        script = " && ".join([*steps, f"exec {shlex.join(inner)}"])
        return ["nsenter", f"--net=/run/netns/{self.address}", "unshare", "--mount", "--uts", "sh", "-c", script]

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(self.command(*self.container["command"]), stdout=log, stderr=log)

    def run(self, *argv: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*argv), capture_output=True, text=True, timeout=PATIENCE, check=False)

    def probe(self, kind: str = "readinessProbe") -> bool:
        wanted = self.container[kind]["httpGet"]
        [port] = [one["containerPort"] for one in self.container["ports"] if one["name"] == wanted["port"]]
        try:
            return get((self.address, port), wanted["path"])[0] == 200
        except OSError:
            return False


class FakeKubelet:
    def __init__(self, plane: ControlPlane, folder: Path) -> None:
        self._plane, self._folder = plane, folder
        self._pods: dict[str, Pod] = {}
        self._last_address = 1
        self._rotations = 0
        (folder / "etc").mkdir(parents=True)
        (folder / "etc/nsswitch.conf").write_text("hosts: files\n")
        shutil.copy("/etc/ld.so.cache", folder / "etc")
        plane.call("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})
        plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": "tokens-0"}})

    def pods(self, app: str) -> list[Pod]:
        return [pod for pod in self._pods.values() if pod.app == app]

    def sync(self) -> None:
        for item in self._plane.call("GET", f"{CORE}/pods")["items"]:
            pod = self._pods.get(item["metadata"]["name"]) or self._admit(item)
            if "deletionTimestamp" in item["metadata"]:
                self._stop(pod)
            if pod.process.poll() is not None:
                assert (pod.process.returncode, pod.stop_at is None) == (0, False), (pod.folder / "log").read_text()
                self._plane.call("DELETE", f"{CORE}/pods/{pod.name}", {"gracePeriodSeconds": 0})
                del self._pods[pod.name]
            elif (ready := pod.probe()) != pod.ready:
                pod.ready = ready
                since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
                conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": since}]
                status = {"phase": "Running", "podIP": pod.address, "conditions": conditions}
                self._plane.call("PATCH", f"{CORE}/pods/{pod.name}/status", {"status": status})

    def update_volumes(self) -> None:
        for pod in self._pods.values():
            self._write_volumes(pod)

    def rotate_tokens(self) -> None:
        """Give all pods new tokens. The old ones become invalid with the Secret to which they are bound."""
        self._rotations += 1
        self._plane.call("POST", f"{CORE}/secrets", {"metadata": {"name": f"tokens-{self._rotations}"}})
        self.update_volumes()
        self._plane.call("DELETE", f"{CORE}/secrets/tokens-{self._rotations - 1}")

    def _admit(self, item: Json) -> Pod:
        name = item["metadata"]["name"]
        self._plane.call(
            "POST", f"{CORE}/pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "node"}}
        )
        number = self._last_address = self._last_address + 1
        address = f"192.0.2.{number}"
        pod = Pod(name, item["metadata"]["labels"]["app"], item["spec"], address, self._folder / f"{name}.{number}")
        for step in (
            f"netns add {address}",
            f"link add name pod{number} up master pods type veth peer name eth0 netns {address}",
            *(
                f"-n {address} {each}"
                for each in (f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up")
            ),
        ):
            subprocess.run(["ip", *step.split()], check=True)
        pod.folder.mkdir()
        self._write_volumes(pod)
        pod.start()
        self._pods[name] = pod
        named = [one for one in self._pods.values() if "subdomain" in one.spec]
        hosts = "".join(f"{one.address} {one.spec['hostname']}.{one.spec['subdomain']}\n" for one in named)
        (self._folder / "etc/hosts").write_text(hosts)
        return pod

    def _write_volumes(self, pod: Pod) -> None:
        for volume in pod.spec["volumes"]:
            folder = pod.folder / volume["name"]
            if "persistentVolumeClaim" in volume and not folder.exists():
                folder.symlink_to(self._folder / volume["persistentVolumeClaim"]["claimName"])
            folder.resolve().mkdir(exist_ok=True)
            folder.chmod(0o2777)
            if "configMap" in volume:
                data = self._plane.call("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")["data"]
                project(folder, {name: text.encode() for name, text in data.items()})
            elif "secret" in volume:
                data = self._plane.call("GET", f"{CORE}/secrets/{volume['secret']['secretName']}")["data"]
                project(folder, {name: base64.b64decode(text) for name, text in data.items()})
            elif "projected" in volume:
                bound = {"apiVersion": "v1", "kind": "Secret", "name": f"tokens-{self._rotations}"}
                path = f"{CORE}/serviceaccounts/{pod.spec['serviceAccountName']}/token"
                token = self._plane.call("POST", path, {"spec": {"boundObjectRef": bound}})["status"]["token"]
                project(folder, {"token": token.encode(), "ca.crt": authority().cert, "namespace": NAMESPACE.encode()})

    @staticmethod
    def _stop(pod: Pod) -> None:
        if pod.stop_at is None:
            hooks = pod.container.get("lifecycle")
            pod.stop_at = time.monotonic() + (hooks["preStop"]["sleep"]["seconds"] if hooks else 0)
        if time.monotonic() >= pod.stop_at:
            pod.stop_at = float("inf")
            pod.process.terminate()
