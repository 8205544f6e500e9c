"""Logins with PEAP at two real FreeRADIUS servers, with the settings of docs/how-to/udp.md."""

import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.daemons.scripted import Scene, eventually
from tests.support.network.certificates import issued
from tests.support.real_parts.programs import require_program

SERVER = """
client local {\n ipaddr = 127.0.0.0/8\n secret = shared\n}
modules {
  mschap {\n}
  eap {
    default_eap_type = peap
    tls-config own {\n private_key_file = ${confdir}/pair.pem\n certificate_file = ${confdir}/pair.pem\n}
    peap {\n tls = own\n default_eap_type = mschapv2\n virtual_server = default\n}
    mschapv2 {\n}
  }
}
server default {
  listen {\n type = auth\n ipaddr = 127.0.0.1\n port = %d\n}
  authorize {\n update control {\n Cleartext-Password := "secret"\n}\n eap\n}
  authenticate {\n mschap\n eap\n}
}
"""
CLIENT = 'network={\nkey_mgmt=WPA-EAP\neap=PEAP\nidentity="ann"\npassword="secret"\nphase2="auth=MSCHAPV2"\n}\n'


def start_server(stack: ExitStack, folder: Path) -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    folder.mkdir()
    pair, log = issued("radius.test"), folder / "log"
    (folder / "pair.pem").write_bytes(pair.key + pair.cert)
    (folder / "radiusd.conf").write_text(SERVER % port)
    command = [require_program("freeradius"), "-f", "-d", folder, "-l", log]
    server = stack.enter_context(subprocess.Popen(command))
    stack.callback(server.kill)
    assert eventually(lambda: server.poll() is not None or (log.exists() and "Ready to process" in log.read_text()))
    assert server.poll() is None, log.read_text()
    return f"127.0.0.1:{port}"


@pytest.mark.full
def test_all_logins_succeed_and_both_servers_get_some(tmp_path):
    (tmp_path / "client.conf").write_text(CLIENT)
    with ExitStack() as stack:
        pool = {"sticky": "address", "backends": [start_server(stack, tmp_path / name) for name in "ab"]}
        listener = {"bind": "127.0.0.1:0", "udp": "radius"}
        scene = Scene({"workers": 2, "listeners": {"radius": listener}, "pools": {"radius": pool}}, tmp_path)
        stack.callback(scene.close)
        port = scene.daemon.address("radius")[1]
        login = [require_program("eapol_test"), "-c", tmp_path / "client.conf", "-sshared", "-a127.0.0.1", f"-p{port}"]
        ends = [subprocess.run([*login, f"-A127.0.0.{2 + n}"], capture_output=True, check=False) for n in range(20)]
        assert [each.stdout.split()[-1] for each in ends] == [b"SUCCESS"] * 20
        assert all(scene.metric("balancer_udp_datagrams_total", backend=each) for each in pool["backends"])
