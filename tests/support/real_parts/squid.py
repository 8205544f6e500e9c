"""Squid as a forward proxy. It alone knows the given host names, which mean 127.0.0.1, and it refuses all others."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.daemons.scripted import eventually
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

_SETTINGS = """
http_port 127.0.0.1:{port}
hosts_file {folder}/hosts
acl known dstdomain -n {hosts}
http_access allow known
http_access deny all
dns_nameservers 127.0.0.1
udp_incoming_address 127.0.0.1
visible_hostname squid.test
cache deny all
cache_mem 0 MB
cache_log /dev/null
access_log none
pid_filename none
pinger_enable off
max_filedescriptors 1024
shutdown_lifetime 0 seconds
"""


@contextmanager
def squid(*hosts: str) -> Iterator[int]:
    """Yield its port."""
    program = require_program("squid")
    [port] = free_ports(1)
    with tempfile.TemporaryDirectory() as name:  # Squid gives up root, and then cannot enter pytest's folders
        folder = Path(name)
        (folder / "hosts").write_text("".join(f"127.0.0.1 {host}\n" for host in hosts))
        (folder / "squid.conf").write_text(_SETTINGS.format(port=port, folder=folder, hosts=" ".join(hosts)))
        for path in folder, folder / "hosts":
            path.chmod(0o755)
        command = [str(program), "-N", "-d1", "-n", f"test{port}", "-f", f"{folder}/squid.conf"]
        log = folder / "log"
        with log.open("w") as output, subprocess.Popen(command, stderr=output) as process:
            try:
                assert eventually(lambda: "Accepting HTTP" in log.read_text()), log.read_text()
                yield port
            finally:
                process.terminate()  # after a kill, its shared memory would stay
