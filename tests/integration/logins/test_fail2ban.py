"""A real Fail2ban bans and unbans with the manual's recipe."""

import re
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import yaml

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.scripted import PATIENCE
from tests.support.real_parts.programs import require_program

PAGE = Path(__file__).parents[3] / "docs/how-to/address-lists.md"
GUESSER, OTHER = "203.0.113.7", "203.0.113.70"


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)


def configure(folder: Path) -> None:
    action, jail = blocks("ini")
    (folder / "action.d").mkdir()
    (folder / "action.d/balancer.conf").write_text(action)
    (folder / "filter.d").symlink_to("/etc/fail2ban/filter.d")
    (folder / "jail.conf").write_text(jail.replace("/etc/balancer", str(folder)) + "ignoreself = false\nusedns = no\n")
    (folder / "fail2ban.conf").symlink_to("/etc/fail2ban/fail2ban.conf")
    own = f"logtarget = STDERR\nsocket = {folder}/s\npidfile = {folder}/p\ndbfile = None\nallowipv6 = yes\n"
    (folder / "fail2ban.local").write_text(f"[Definition]\n{own}")
    (folder / "cdn.txt").write_text("127.0.0.1\n")
    (folder / "banned.txt").touch()


def test_fail2ban_bans_and_unbans_behind_a_cdn(tmp_path_factory) -> None:
    programs = require_program("fail2ban-regex").parent
    folder = tmp_path_factory.mktemp("bans")  # short enough for a Unix socket
    configure(folder)
    listener = yaml.safe_load(blocks("yaml")[0])["listeners"]["web"]
    listener |= {"bind": "127.0.0.1:0", "deny": listener["deny"][1:], "basic_auth": {"users": "a:{PLAIN}b"}}
    file = {"workers": 2, "listeners": {"web": listener}, "routes": [{"respond": {"status": 200}}]}

    def status(client: str, credentials: str = "YTpi") -> int:
        with closing(HTTPConnection(*daemon.address("web"), timeout=PATIENCE)) as connection:
            connection.request("GET", "/", headers={"X-Forwarded-For": client, "Authorization": f"Basic {credentials}"})
            return connection.getresponse().status

    command = [programs / "fail2ban-server", "-c", folder, "-f", "start"]
    with Daemon(file, folder) as daemon, subprocess.Popen(command) as server:
        try:
            assert [status(GUESSER, "YTpj") for _ in range(10)] == [401] * 10
            assert wait_until(lambda: status(GUESSER) == 403, 2 * PATIENCE)
            assert status(OTHER) == 200
            subprocess.run([programs / "fail2ban-client", "-c", folder, "unban", GUESSER], check=True, timeout=PATIENCE)
            assert wait_until(lambda: status(GUESSER) == 200, PATIENCE)
            assert (folder / "banned.txt").read_text() == ""
        finally:
            server.kill()
