"""A listener on all addresses answers from the one that was asked (traefik#7430, #6802).

The test has a network namespace of its own.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from balancer.transport.sockets import datagrams
from tests.support.daemons.udp_site import udp_sites
from tests.support.daemons.upgrades import upgrade
from tests.support.network.readable import is_readable
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.ci

ADDED = ("fd00::2/128", "fd00::3/128", "fe80::2/64")
NETWORK = " && ".join(("ip link set lo up", *(f"ip address add {each} dev lo nodad" for each in ADDED)))
ADDRESSES = {"0.0.0.0:5300": ("127.0.0.1", "127.0.0.2", "127.0.0.3"), "[::]:5300": ("::1", "fd00::2", "fd00::3")}
LINK_LOCAL = "fe80::2%lo"


def ask_each_address(folder):
    with udp_sites(folder) as open_site:
        site = open_site(listener={"bind": list(ADDRESSES)}, top={"workers": 2})
        clients = [site.client(source, host) for source, *hosts in ADDRESSES.values() for host in hosts]
        clients.append(site.client(host=LINK_LOCAL))
        ways = [client.way() for client in clients]
        assert upgrade(site.daemon)[0] == 200
        assert [client.way() for client in clients] == ways


def keep_the_zone_of_a_sender():
    with datagrams.new_socket(LINK_LOCAL) as sock:
        sock.bind(datagrams.peer_of(LINK_LOCAL, 0))
        datagrams.send_to(sock, b"x", sock.getsockname())
        assert is_readable(sock, 30)
        assert datagrams.receive_from(sock) == [(b"x", sock.getsockname(), b"")]


def test_replies_come_from_the_address_that_was_asked(tmp_path):
    require_program("ip")
    script = f'{NETWORK} && exec "$0" -m {__name__} "$1"'
    command = [require_program("unshare"), "--map-root-user", "--net", "sh", "-c", script, sys.executable, tmp_path]
    result = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert result.returncode == 0, result.stderr


if __name__ == "__main__":
    keep_the_zone_of_a_sender()
    ask_each_address(Path(sys.argv[1]))
