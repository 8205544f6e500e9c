"""Commands without `--admin` and `--token-file` reach the right one of several real daemons.

The commands search only the test's folder, because other daemons may run on this machine.
"""

import os
import shutil
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner, Result

from balancer.cli import local_daemons
from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import configuration


def run(*words: str) -> Result:
    return CliRunner().invoke(main, words, env={"BALANCER_ADMIN": "", "XDG_RUNTIME_DIR": ""})


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Daemon]:
    with TemporaryDirectory() as name, monkeypatch.context() as patch:
        base = Path(name)
        folder = base / "site"
        folder.mkdir()
        for token in ("full", "read"):
            (folder / token).write_text(f"the-{token}-token")
            (folder / token).chmod(0o600)
        patch.chdir(base)
        patch.setattr(local_daemons, "_bases", lambda: [name])
        patch.setattr(local_daemons, "SYSTEM_FILE", str(base / "system.yaml"))
        admin = {"bind": {"path": "admin.sock", "mode": "0666"}, "token_file": "full", "read_token_file": "read"}
        with Daemon(configuration(workers=1, admin=admin, runtime_dir=str(base / "balancer-site")), folder) as daemon:
            yield daemon


def test_commands_find_the_token_also_after_its_rotation(site: Daemon) -> None:
    assert run("status").exit_code == 0
    (site.folder / "full").write_text("the-rotated-token")
    assert run("reload", "--admin", site.admin).exit_code == 0
    assert "only reads" in run("reload", "--token-file", "site/read").output
    assert run("upgrade").exit_code == 0
    assert run("stop").stdout.endswith("stopped\n")


def test_stop_beside_a_trial_never_ends_the_site(site: Daemon) -> None:
    here = Path.cwd()
    with Daemon(configuration(workers=1), here, current_folder=here) as trial:
        renamed = trial.config_path.rename("trial.yaml")
        for command in ("stop", "reload"):
            assert "another balancer was started in this folder" in run(command).output
        renamed.rename(trial.config_path)
        assert run("stop").exit_code == 0
        assert trial.events("daemon.stopped")
    repeated = run("stop")
    assert repeated.exit_code == 2
    assert f"--admin {site.admin}" in repeated.output
    reloaded = run("reload")
    assert reloaded.exit_code == 0
    assert f"note: the daemon runs with {site.config_path}" in reloaded.stderr


def test_the_place_of_a_file_names_its_daemon_but_a_mere_copy_does_not(site: Daemon) -> None:
    shutil.copy(site.config_path, ".")  # its admin socket has a relative path, so it can run beside the site
    assert run("stop").exit_code == 2
    with Daemon(configuration(workers=1), Path.cwd(), current_folder=site.folder):
        os.chdir(site.folder)
        site.config_path.rename("site.yaml")  # ./balancer.yaml would settle the choice
        drained = run("drain", "origins", "127.0.0.1:9")
        assert drained.exit_code == 0
        assert f"this command goes to the daemon of {site.config_path}" in drained.stderr
        assert run("stop").exit_code == 2


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
def test_another_account_can_do_what_its_readable_token_allows(site: Daemon) -> None:
    def statuses() -> list[int]:
        os.seteuid(getpwnam("nobody").pw_uid)
        try:
            return [run("status").exit_code, run("reload").exit_code]
        finally:
            os.seteuid(0)

    for path in (site.folder.parent, site.folder, site.config_path):
        path.chmod(0o755)
    os.chdir(site.folder)
    import_module("balancer.cli.admin_settings")  # the other account may be unable to read the package
    assert [run("status").exit_code, run("reload").exit_code] == [0, 0]
    assert statuses() == [1, 1]
    Path("read").chmod(0o644)
    assert statuses() == [0, 1]
    Path("full").chmod(0o644)
    assert statuses() == [0, 0]
