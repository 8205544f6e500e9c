"""`balancer containers`, and what `balancer check` says about labels."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.admin.api import AdminApi
from balancer.admin.containers import ContainerList, ShownContainer, ShownRouter
from balancer.admin.tokens import Tokens
from balancer.cli.check import command as check
from balancer.cli.containers import command
from tests.support.daemons.admin_address import Supervisor, served

KNOWN = ContainerList(
    api="unix:/run/docker.sock",
    containers=[ShownContainer("shop-1", "running"), ShownContainer("shop-2", "starting")],
    routers=[
        ShownRouter("shop", "Host(`[a].example`)", 19, ("web",), "shop@docker"),
        ShownRouter("old", "Path(`/`)", 9),
    ],
    problems=["bad: router bad: \x1b[2J"],
)


class View(Supervisor):
    """A daemon with these containers."""

    known = KNOWN

    def containers(self) -> ContainerList:
        return self.known


def shown(view: View, *words: str) -> tuple[int, str]:
    with served(AdminApi(view, Tokens(), frozenset(), Supervisor()).answer_owner) as url:
        result = CliRunner().invoke(command, ["--admin", url, *words])
    return result.exit_code, result.output


def test_routers_states_and_problems_are_shown() -> None:
    code, text = shown(View())
    assert code == 0
    assert "containers behind unix:/run/docker.sock" in text
    assert "problem bad: router bad: ?[2J" in text
    rows = [line.split() for line in text.splitlines()]
    assert ["shop", "Host(`[a].example`)", "19", "web", "shop@docker"] in rows
    assert ["old", "Path(`/`)", "9", "(redirects)"] in rows
    assert ["shop-2", "starting"] in rows
    assert '"shop@docker"' in shown(View(), "--json")[1]


def test_the_command_reports_that_containers_are_not_configured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(View, "known", ContainerList())
    code, text = shown(View())
    assert (code, "the configuration of this daemon has no `containers`" in text) == (1, True)


def test_the_output_explains_an_empty_list_of_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(View, "known", ContainerList(api="unix:/run/docker.sock"))
    assert "they need the label traefik.enable=true" in shown(View())[1]
    monkeypatch.setattr(View, "known", ContainerList(api="unix:/run/docker.sock", problem="Permission denied"))
    code, text = shown(View())
    assert (code, "does not answer: Permission denied" in text, "traefik.enable" in text) == (0, True, False)


def test_the_check_reports_that_it_skips_the_labels(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text("containers: {}\nlisteners: {web: {bind: '127.0.0.1:80'}}\n")
    result = CliRunner().invoke(check, [str(file)])
    assert result.exit_code == 0
    assert "the labels of containers are not checked here" in result.output
