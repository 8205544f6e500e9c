"""`include: [cluster:NAME]` without a daemon: the loader, the saved copy, and `balancer check`."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.admin.shared_config import Version
from balancer.cli.local_config import read_local_config
from balancer.cli.main import main
from balancer.config.guarded_paths.entrances import entrances_of
from balancer.config.guarded_paths.probes import Probe
from balancer.config.reading.include import form_problems
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.config_file import load_texts
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig, Sources
from balancer.daemon.saved_state.state_folder import save_shared
from balancer.errors import ConfigError
from balancer.fleet.saved import saved_shared

MACHINE = """\
include: [cluster:site, cluster:site]
runtime_dir: run
admin: {token_file: token}
coordination: {etcd: {endpoints: ["http://127.0.0.1:1"]}}
listeners:
  own: {bind: "127.0.0.1:0", pool: app}
"""
SITE = 'pools:\n  app: {backends: ["127.0.0.1:9001"]}\n'
COPY = saved_shared.Copy((Version(number=3, digest="", time="", author=""),), SITE)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch) -> str:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    (tmp_path / "token").touch(0o600)
    (tmp_path / "token").write_text("0123456789abcdef" * 2)
    (tmp_path / "machine.yaml").write_text(MACHINE)
    return "machine.yaml"


def check(*words: str):
    return CliRunner().invoke(main, ["check", *words])


def test_without_a_version_even_the_own_listeners_are_left_out(machine):
    loaded = read_local_config(machine)
    assert (loaded.config.listeners, loaded.config.workers) == ((), 0)
    assert "no version of cluster:site is saved" in str(loaded.warnings[0])


def test_the_saved_version_is_used_and_survives_the_loss_of_the_supervisor(machine):
    save_shared(Path("run").absolute(), saved_shared.encoded({"site": COPY}))
    loaded = read_local_config(machine)
    assert [pool.name for pool in loaded.config.pools] == ["app"]
    assert loaded.config.include == ()  # no file is watched or hidden for it
    assert load_texts(loaded.texts, machine, lambda _: []).config == loaded.config


def test_an_unknown_placeholder_is_tolerated_only_in_a_stored_text(machine):
    routes = 'routes: [{name: all, pool: app, headers: {request: {set: {X-A: "{id}"}}}}]\n'
    shared = {"site": (SITE + routes).encode()}
    stored = loader_main.read(machine, Sources(shared))
    assert isinstance(stored, GoodConfig)
    assert any("write {{id}}" in each for each in stored.warnings)
    [problem] = loader_main.read(machine, Sources(shared, pushed="site")).problems
    assert (problem.startswith("cluster:site:3:"), "write {{id}}" in problem) == (True, True)
    Path(machine).write_text(MACHINE + routes)
    assert isinstance(loader_main.read(machine, Sources({"site": SITE.encode()})), BadConfig)


def test_a_stored_text_with_an_open_path_loads_closed_and_cannot_be_pushed_again(machine):
    guard = "{name: admin, match: {hosts: a.test, path_prefix: /admin}, pool: app, allow: 10.0.0.0/8}"
    shared = {"site": f"{SITE}routes: [{guard}, {{name: all, pool: app}}]\n".encode()}
    stored = loader_main.read(machine, Sources(shared))
    assert [route.name.partition("-at-")[0] for route in stored.config.routes][:3] == ["admin", "all-guarded", "all"]
    assert any("answers 403" in each for each in stored.warnings)
    assert "write guarded_paths: refuse" in loader_main.read(machine, Sources(shared, pushed="site")).problems[0]


@pytest.mark.parametrize(("host", "is_open"), [("keep", True), ("backend", False)])
def test_a_stored_guard_of_a_whole_host_spares_the_sites_that_its_backend_can_tell_apart(machine, host, is_open):
    guard = "{name: staging, match: {hosts: a.test}, pool: vhosts, allow: 10.0.0.0/8}"
    text = f"""
listeners: {{one: {{bind: 8081, routes: [all]}}, two: {{bind: 8082, routes: [staging, all]}}}}
routes: [{guard}, {{name: all, pool: vhosts}}]
pools: {{app: [10.0.0.8:80], vhosts: {{backends: [10.0.0.9:80], host: {host}}}}}
"""
    stored = loader_main.read(machine, Sources({"site": text.encode()}))
    one = next(each for each in entrances_of(stored.config) if each.listener.name == "one")
    assert [one.route_for(Probe(each, "/")).name == "all" for each in ("a.test", "b.test")] == [False, is_open]
    assert any("other hosts stay open" in each for each in stored.warnings) == is_open


def test_a_stored_text_with_domains_and_groups_loads(machine):
    jwt = "{issuer: 'https://id.example', audiences: a, domains: a.test, groups: admins}"
    shared = {"site": f"{SITE}routes: [{{name: all, pool: app, jwt: {jwt}}}]\n".encode()}
    assert any("write admit: both" in each for each in loader_main.read(machine, Sources(shared)).warnings)
    assert isinstance(loader_main.read(machine, Sources(shared, pushed="site")), BadConfig)


def test_check_takes_a_given_file_and_names_it_in_problems(machine):
    save_shared(Path("run").absolute(), saved_shared.encoded({"site": COPY}))
    assert check(machine).exit_code == 0
    Path("new.yaml").write_text(SITE.replace("backends", "nonsense"))
    wrong = check(machine, "--shared", "site=new.yaml")
    assert wrong.exit_code == 1
    assert "new.yaml:2:" in wrong.output
    misnamed = check(machine, "--shared", "new.yaml")
    assert misnamed.exit_code == 2
    assert "does not include cluster:new" in misnamed.output


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("admin: {token_file: token}\n", "", "add `admin.token_file`"),
        ("coordination", "x-coordination", "add `coordination`"),
        ("cluster:site,", "cluster:../site,", "is no name of a shared configuration"),
    ],
)
def test_a_file_that_cannot_use_a_shared_configuration_is_refused(machine, old, new, message):
    Path(machine).write_text(MACHINE.replace(old, new))
    with pytest.raises(ConfigError, match=message):
        read_local_config(machine)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_daemon_does_not_start_with_a_copy_that_another_user_has_written(tmp_path):
    save_shared(tmp_path / "state", saved_shared.encoded({"site": COPY}))
    os.chown(tmp_path / "state" / saved_shared.FILE, 65534, 65534)
    refused = saved_shared.load([tmp_path / "state"])
    assert (refused.by_name, "another user" in refused.problem) == ({}, True)
    assert saved_shared.load([tmp_path / "state"], of_any_user=True).by_name == {"site": COPY}


@pytest.mark.parametrize("content", [b"", b"{", b'{"version": 2}', b'{"version": 1, "copies": {"a": {"history": []}}}'])
def test_a_damaged_copy_counts_as_none(tmp_path, content):
    (tmp_path / saved_shared.FILE).write_bytes(content)
    copies = saved_shared.load([tmp_path])
    assert (copies.by_name, "cannot be read" in copies.problem) == ({}, True)


@pytest.mark.parametrize(
    ("text", "message"),
    [("# nothing\n", "has no settings"), ("workers: 2\n", "belongs to the main file"), ("routes: [\n", "site.yaml:")],
)
def test_a_text_that_no_file_can_include_is_refused_before_a_push(text, message):
    assert message in str(form_problems(text.encode(), "site.yaml")[0])
    assert form_problems(SITE.encode(), "site.yaml") == []


def test_a_stored_round_robin_with_different_weights_follows_them_and_is_reported(machine):
    text = b'pools: {app: {strategy: round_robin, backends: [{address: "a:1", weight: 99}, "b:1"]}}'
    stored = loader_main.read(machine, Sources(shared={"site": text}))
    assert stored.config.pools[0].uses_weights
    assert "write strategy: weighted" in " ".join(stored.warnings)
    assert isinstance(loader_main.read(machine, Sources(shared={"site": text}, pushed="site")), BadConfig)
