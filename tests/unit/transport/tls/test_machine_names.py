import socket
from pathlib import Path

import pytest

from balancer.transport.tls import machine_names
from balancer.transport.tls.machine_names import addresses_of_machine, names_of_machine


def test_a_pod_has_the_forms_of_its_name_with_the_namespace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    resolver = tmp_path / "resolv.conf"
    resolver.write_text("search shop.svc.cluster.local svc.cluster.local cluster.local\nnameserver 10.96.0.10\n")
    monkeypatch.setattr(machine_names, "_RESOLVER", resolver)
    monkeypatch.setattr(socket, "gethostname", lambda: "no name")
    names = names_of_machine(["Web-0.web.", "[::1]", "10.0.0.1:2380", "bücher"])
    endings = ["", ".shop", ".shop.svc", ".shop.svc.cluster", ".shop.svc.cluster.local"]
    assert names == [*(f"web-0.web{ending}" for ending in endings), "::1"]


def test_each_address_belongs_to_this_machine() -> None:
    addresses = addresses_of_machine()
    assert "127.0.0.1" in addresses
    for address in addresses:
        socket.create_server((address, 0), family=socket.AF_INET6 if ":" in address else socket.AF_INET).close()
