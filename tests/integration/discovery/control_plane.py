"""A real API server of Kubernetes, with its etcd and controllers. Only for a network namespace of the test's own."""

import ssl
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx

from loadtest.harness.processes import running, said
from tests.support.containers.kubernetes_api import kubeconfig
from tests.support.daemons.daemon import wait_until
from tests.support.network.certificates import authority, issued
from tests.support.real_parts.programs import require_program

HOST, PORT = "192.0.2.1", 6443
URL = f"https://{HOST}:{PORT}"
NAMESPACE = "prod"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
PATIENCE = 150.0
_ETCD = "http://127.0.0.1:2379"
_TOKEN = "the-token-of-the-test"
_CONTROLLERS = ("endpointslice", "serviceaccount", "deployment", "replicaset", "statefulset")


class ControlPlane:
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack
        (folder / "tokens.csv").write_text(f"{_TOKEN},admin,1,system:masters\n")
        (folder / "admin.kubeconfig").write_text(kubeconfig(URL, {"token": _TOKEN}, NAMESPACE))
        trust = ssl.create_default_context(cafile=authority().cert_path)
        headers = {"authorization": f"Bearer {_TOKEN}"}
        self._client = httpx.Client(base_url=URL, headers=headers, verify=trust, timeout=PATIENCE, trust_env=False)
        stack.enter_context(self._client)
        self._start("etcd", f"--listen-client-urls={_ETCD}", f"--advertise-client-urls={_ETCD}")
        self.start_api_server()
        self._start(
            *("kube-controller-manager", "--kubeconfig=admin.kubeconfig", "--leader-elect=false", "--secure-port=0"),
            f"--controllers={','.join(f'{name}-controller' for name in _CONTROLLERS)}",
        )
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE}})

    def _start(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        argv = [str(require_program(program)), *arguments]
        return self._stack.enter_context(
            running(argv, core=None, folder=self._folder, stdout=subprocess.DEVNULL, env={})
        )

    def start_api_server(self) -> None:
        pair, signer = issued(HOST), issued("accounts", key="rsa")
        self.api_server = self._start(
            *("kube-apiserver", f"--etcd-servers={_ETCD}", "--authorization-mode=RBAC"),
            *(f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={PORT}"),
            *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24"),
            *(f"--tls-cert-file={pair.cert_path}", f"--tls-private-key-file={pair.key_path}"),
            *("--token-auth-file=tokens.csv", f"--client-ca-file={authority().cert_path}"),
            *(f"--service-account-issuer={URL}", f"--service-account-key-file={signer.key_path}"),
            f"--service-account-signing-key-file={signer.key_path}",
        )
        self._stack.callback(self.api_server.kill)  # it would wait for open watches
        assert wait_until(self._is_ready, PATIENCE), said(self._folder)

    def _is_ready(self) -> bool:
        try:
            return bool(self._client.get("/readyz").is_success)
        except httpx.TransportError:
            return False

    def compact(self) -> None:
        """Remove the whole history from etcd."""
        with httpx.Client(base_url=_ETCD, timeout=PATIENCE, trust_env=False) as etcd:
            revision = etcd.post("/v3/kv/range", json={"key": "AA=="}).json()["header"]["revision"]
            etcd.post("/v3/kv/compaction", json={"revision": revision}).raise_for_status()

    def call(self, method: str, path: str, body: object = None) -> Any:
        headers = {"content-type": "application/merge-patch+json"} if method == "PATCH" else {}
        answer = self._client.request(method, path, json=body, headers=headers)
        assert answer.is_success, answer.text
        return answer.json()

    def kubectl(self, *arguments: str, given: str = "") -> None:
        argv = [str(require_program("kubectl")), "--kubeconfig=admin.kubeconfig", "--warnings-as-errors", *arguments]
        subprocess.run(
            argv,
            cwd=self._folder,
            env={"HOME": str(self._folder)},
            input=given,
            text=True,
            timeout=PATIENCE,
            check=True,
        )
