"""The instructions in docs/how-to/operations.md work as they are written."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

import balancer
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.queries import get
from tests.support.daemons.real_systemd import RealSystemd
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

PROJECT = Path(balancer.__file__).parent.parent
PAGE = (PROJECT / "docs/how-to/operations.md").read_text(encoding="utf-8")


def block(heading: str, language: str = "", number: int = 0) -> str:
    """A code block after a heading."""
    section = PAGE.split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.DOTALL | re.MULTILINE)[number]


def test_logrotate_accepts_the_configuration_of_the_page(tmp_path: Path) -> None:
    path = tmp_path / "balancer"
    path.write_text(block("Logs").replace("create 0640 balancer adm", "create 0640 nobody adm"))
    test = [str(require_program("logrotate")), "--debug", str(path)]
    done = subprocess.run(test, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, "error:" in done.stderr) == (0, False), done.stderr


# The machine that the commands change: its accounts, /opt, /run and the units, none of which is the real one.
MACHINE = f"""
mount -t tmpfs -o mode=755 tmpfs /run && mkdir /run/systemd &&
mkdir "$HOME/upper" && mount -t tmpfs tmpfs "$HOME/upper" && mkdir "$HOME/upper/etc" "$HOME/upper/work" &&
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$HOME/upper/etc,workdir=$HOME/upper/work" /etc &&
mkdir "$HOME/upper/opt" "$HOME/upper/opt-work" &&
mount -t overlay overlay -o "lowerdir=/opt,upperdir=$HOME/upper/opt,workdir=$HOME/upper/opt-work" /opt &&
{{ [ -e /opt/python3.15 ] || ln -s {shlex.quote(sys.base_prefix)} /opt/python3.15; }} &&
mkdir -p /etc/systemd/system && mount --bind "$UNITS" /etc/systemd/system
"""
INTERPRETED = "export BALANCER_COMPILE=no\n"  # each compilation takes minutes, and the release files test it


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.real_part("systemctl", "nsenter", "git")
def test_a_balancer_is_installed_upgraded_and_restarted_by_the_commands_of_the_page(tmp_path: Path) -> None:
    clone, programs = tmp_path / "clone", tmp_path / "programs"
    subprocess.run(["git", "clone", "-q", "--depth=1", f"file://{PROJECT}", clone], check=True)
    port, admin = free_ports(2)
    configuration = {
        "user": "balancer",
        "admin": {"bind": f"127.0.0.1:{admin}"},
        "listeners": {"web": {"bind": f"127.0.0.1:{port}"}},
        "routes": [{"name": "all", "respond": {"body": "hello"}}],
        "pools": {},
    }
    (clone / "balancer.yaml").write_text(yaml.safe_dump(configuration))
    programs.mkdir()
    (programs / "systemctl").write_text('#!/bin/sh\nexec /usr/bin/systemctl --user "$@"\n')
    (programs / "systemctl").chmod(0o755)
    path = f"{programs}:/usr/sbin:/usr/bin:/sbin:/bin"  # Python of the system: an account has to reach it

    with RealSystemd(MACHINE) as systemd:
        systemd.shell(INTERPRETED + block("From a clone", "sh", 1), clone, path)
        assert get(("127.0.0.1", port), "/") == (200, b"hello")
        before = systemd.shell("/opt/balancer/bin/balancer --version", clone, path)
        with SteadyLoad(("127.0.0.1", port), clients=4) as load:
            with (clone / "balancer" / "clock.py").open("a") as file:
                file.write("\n# another version\n")
            said = systemd.shell(INTERPRETED + block("Upgrading", "sh"), clone, path)
            assert before.split()[2] in said.splitlines()[-1], "it names both versions"
            load.go_on(20)
            systemd.shell("systemctl restart balancer", clone, path)
            load.go_on(20)
        assert load.failures == []
        systemd.shell("systemctl stop balancer", clone, path)
    shutil.rmtree(clone)
