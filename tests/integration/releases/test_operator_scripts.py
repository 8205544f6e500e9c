"""Operators' scripts end with the same exit statuses and effects as in the baseline."""

from collections.abc import Iterator
from contextlib import ExitStack, chdir
from difflib import ndiff
from pathlib import Path

import pytest

from tests.integration.releases.operator_console import Console, site_file
from tests.integration.releases.operator_scripts import SCRIPTS
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.installation import Installation
from tests.support.daemons.intended_differences import INTENDED
from tests.support.daemons.releases import BASELINE, BASELINE_VERSION

pytestmark = pytest.mark.timeout(300)

TODAY = "today"
# These start many daemons. CI tests their subjects with today's code, in test_local_commands.py and test_systemd.py.
COSTLY = ("reload_beside_a_trial", "restart_with_a_bad_file")


class Versions:
    """Runs each script once with each version. A version is installed when its first script needs it."""

    def __init__(self, folders: pytest.TempPathFactory, stack: ExitStack) -> None:
        self._folders = folders
        self._stack = stack
        self._sites: dict[str, tuple[dict[str, str], Daemon]] = {}
        self._played: dict[tuple[str, str], Console] = {}

    def played(self, script: str, version: str) -> Console:
        if (script, version) not in self._played:
            folder = self._folders.mktemp("script")
            with chdir(folder), ExitStack() as stack:  # in the clone, `python -m` would find today's code
                console = Console(*self._site(version), folder, stack)
                SCRIPTS[script](console)
            self._played[script, version] = console
        return self._played[script, version]

    def _site(self, version: str) -> tuple[dict[str, str], Daemon]:
        if version not in self._sites:
            folder = self._folders.mktemp("version")
            environ = {} if version == TODAY else _install(folder / "site")
            site = self._stack.enter_context(Daemon(site_file(), folder, environ=environ, current_folder=folder))
            assert version == TODAY or site.events("daemon.started", version=version), site.stderr
            self._sites[version] = environ, site
        return self._sites[version]


def _install(folder: Path) -> dict[str, str]:
    installation = Installation(folder)
    installation.put_commit(BASELINE)
    return installation.environ


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Versions]:
    with ExitStack() as stack:
        yield Versions(tmp_path_factory, stack)


def entry_of(script: str) -> str:
    return f"script {script}"


def cases() -> Iterator[object]:
    for script in SCRIPTS:
        marks = [pytest.mark.full if script in COSTLY else pytest.mark.ci]
        if script == "restart_with_a_bad_file":
            marks.append(pytest.mark.real_part("systemctl", "unshare"))
        yield pytest.param(script, marks=marks)


@pytest.mark.parametrize("script", list(cases()))
def test_a_script_differs_from_the_baseline_only_if_that_is_listed(versions: Versions, script: str) -> None:
    old, new = versions.played(script, BASELINE_VERSION), versions.played(script, TODAY)
    comparison = "\n".join(ndiff(old.record, new.record))
    print(f"- baseline, + {TODAY}\n{comparison}\n---- baseline\n{old.output}---- {TODAY}\n{new.output}")
    if entry_of(script) in INTENDED:
        assert old.record != new.record, "there is no difference, so remove the entry from INTENDED"
    else:
        assert old.record == new.record


def test_each_listed_script_is_compared() -> None:
    compared = set(map(entry_of, SCRIPTS))
    assert [entry for entry in INTENDED if entry.startswith("script ") and entry not in compared] == []
