"""A real Fail2ban and curl write address lists with the manual's recipes."""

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
    (folder / "banned.txt").chmod(0o644)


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
            assert (folder / "banned.txt").stat().st_mode & 0o777 == 0o644  # despite the umask of Fail2ban
        finally:
            server.kill()


def test_only_a_download_with_networks_replaces_a_list(tmp_path: Path) -> None:
    require_program("curl")
    [recipe] = blocks("sh")
    answer, in_use = tmp_path / "answer", tmp_path / "country4.txt"
    for text, is_taken in {"": False, "<html>\n": False, "# DE\n192.0.2.0/24": True, "2001:DB8::/32\n": True}.items():
        answer.write_text(text)
        in_use.write_text("old")
        subprocess.run(["sh", "-c", f"URL={answer.as_uri()}; {recipe}"], cwd=tmp_path, check=False, timeout=PATIENCE)
        assert in_use.read_text() == (text if is_taken else "old")
