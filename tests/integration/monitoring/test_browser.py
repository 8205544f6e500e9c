"""The browser of the tests does not depend on the machine's interfaces, which other tests add and remove."""

import subprocess
import sys
from ipaddress import IPv4Address
from itertools import count
from pathlib import Path

import pytest

from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.real_parts.browser import title_of
from tests.support.real_parts.browser_page import Page
from tests.support.real_parts.programs import require_program

# A change aborts the requests that wait for a connection. Chromium opens six, and holds back files of low priority.
FILES = 60
PAGE = f"""<!doctype html><title>0</title>
{"".join(f'<script fetchpriority="high" src="/file.js?{number}"></script>' for number in range(FILES))}""".encode()


def load_while_addresses_change(folder: Path) -> None:
    ip, numbers = require_program("ip"), count(1)

    def file(talk: Talk, _: Message) -> bool:
        address = IPv4Address("198.18.0.0") + next(numbers)
        subprocess.run([ip, "address", "add", f"{address}/32", "dev", "lo"], check=True)
        return bool(talk.send(ok(b"document.title++;", "Content-Type: text/javascript")))

    subprocess.run([ip, "link", "set", "lo", "up"], check=True)
    with Origin() as origin:
        origin.on("/", lambda talk, _: bool(talk.send(ok(PAGE, "Content-Type: text/html"))))
        origin.on("/file.js", file)
        site = f"http://127.0.0.1:{origin.port}"
        with Page(folder / "controlled") as page:
            page.visit(site)
            page.open("/")
            assert page.run("document.title") == str(FILES), page.failures
        assert title_of(site, folder / "printed") == str(FILES)


@pytest.mark.real_part("chromium", "ip", "unshare")
def test_a_page_loads_while_the_addresses_of_the_machine_change(tmp_path: Path, project: Path) -> None:
    script = f"import {__name__} as test; test.load_while_addresses_change(test.Path({str(tmp_path)!r}))"
    command = ["unshare", "--map-root-user", "--net", sys.executable, "-c", script]
    result = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=200, check=False)
    assert result.returncode == 0, result.stderr
