"""nginx with a configuration, and a daemon with what `balancer import` makes of it."""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from balancer.migration.importing import import_file
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import require_program

PATIENCE = 60.0


@contextmanager
def beside_nginx(folder: Path, sites: Callable[[int], str], *, complete: bool = True) -> Iterator[tuple[int, int]]:
    """Start both. Yields the ports of nginx and of our daemon. `sites(port)` is the text with all `server` blocks.
    `complete` means that the import must leave nothing out.
    """
    nginx = require_program("nginx")
    ports = free_ports(2)
    original = folder / "sites.conf"
    original.write_text(sites(ports[0]))
    main = folder / "main.conf"
    main.write_text(
        f"user root; daemon off; pid {folder}/pid; error_log {folder}/log; events {{ }}"
        f"http {{ access_log off; client_body_temp_path {folder}; proxy_temp_path {folder}; include sites.conf; }}"
    )
    made = import_file(str(original), "", {})
    assert not (complete and made.omissions)
    with subprocess.Popen([nginx, "-c", str(main), "-e", str(folder / "log")]) as process:
        daemon = Daemon(made.text.replace(f":{ports[0]}", f":{ports[1]}"), folder)
        try:
            assert wait_until(lambda: is_listening(ports[0]), PATIENCE)
            yield ports[0], ports[1]
        finally:
            daemon.kill()
            process.terminate()
