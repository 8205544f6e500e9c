"""What operators put into scripts. Each must also run with the baseline, so it uses only its commands."""

import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress

import yaml

from tests.integration.releases.operator_console import Console, site_file
from tests.support.cluster import three_balancers
from tests.support.cluster.three_balancers import Three, ask, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.real_systemd import RealSystemd
from tests.support.network.ports import free_ports, is_listening

_GRACE = 5.0  # seconds for an effect that has happened already when its command returns


def rolling_drain(console: Console) -> None:
    console.begin_with({"a": 1, "b": 2})
    for name in "ab":
        console.run("drain", console.pool, name, "--wait")
        console.note_servers()
        console.run("undrain", console.pool, name)
    console.note_servers()


def rolling_drain_and_new_addresses(console: Console) -> None:
    servers = {"a": 1, "b": 2, "c": 3}
    console.begin_with(servers)
    for name in servers:
        console.run("drain", console.pool, name)
        servers[name] += 3
        console.write(servers)
        console.run("reload")
        console.note_servers()


def status_before_undrain(console: Console) -> None:
    console.begin_with({"a": 1, "b": 2})
    console.run("drain", console.pool, "a")
    console.write({"a": 3, "b": 2})
    console.run("reload")
    console.run("status", console.pool, "--problems")
    console.run("undrain", console.pool, "a")
    console.run("status", console.pool, "--problems")
    console.note_servers()


def drain_and_new_weight(console: Console) -> None:
    console.begin_with({"a": 1, "b": 2}, strategy="weighted")
    console.run("drain", console.pool, "a")
    console.write({"a": 1, "b": 2}, {"a": 2}, strategy="weighted")
    console.run("reload")
    console.note_servers()
    console.run("undrain", console.pool, "a")
    console.note_servers()


def weight_0_and_100(console: Console) -> None:
    console.begin_with({"a": 1, "b": 2})
    console.run("weight", console.pool, "a", "0")
    console.note_servers()
    console.run("weight", console.pool, "a", "100")
    answers = console.visit()
    console.note("it gets over two thirds:", answers["127.0.0.1"] > answers.total() * 2 / 3)


def deployment_and_rollback(console: Console) -> None:
    console.begin_with({"a": 1, "b": 2})
    console.run("deploy", console.pool, console.address(3), console.address(4))
    console.note_servers()
    console.run("deploy", console.pool, "--back")
    console.note_servers()
    [closed] = free_ports(1)
    console.run("deploy", console.pool, f"127.0.0.1:{closed}", "--start-timeout", "1s")
    console.note_servers()


def reload_with_a_bad_file(console: Console) -> None:
    console.begin_with({"a": 1})
    console.write({"a": 2}, stratgy="random")
    console.run_here("check", str(console.site.config_path))
    console.run("reload")
    console.note_servers()
    console.write({"a": 2})
    console.run("reload")
    console.note_servers()


def reload_beside_a_trial(console: Console) -> None:
    file = site_file(runtime_dir=str(console.folder / "balancer-site"))
    site = console.start(file, console.folder / "etc")
    trial = console.start(site_file(), console.folder)
    trial.config_path.rename(console.folder / "trial.yaml")
    site.write(file | {"routes": [{"respond": {"status": 204}}]})
    console.run_here("reload")
    console.note("the site answers", get(site.address("web"), "/")[0])


def stop_beside_a_copy(console: Console) -> None:
    [admin] = free_ports(1)
    file = site_file(runtime_dir=str(console.folder / "balancer-site"), admin={"bind": f"127.0.0.1:{admin}"})
    site = console.start(file, console.folder / "etc")
    shutil.copy(site.config_path, console.folder)
    if console.run_here("stop") == 0:
        with suppress(subprocess.TimeoutExpired):
            site.process.wait(_GRACE)
    console.note("the daemon has exited with", site.process.poll())


def replacing_a_member(console: Console) -> None:
    three = console.stack.enter_context(Three(console.folder, extra=lambda _: {"workers": 1}, environ=console.environ))
    assert three.serving(), three.said()
    client = three.clients["n1"]
    three.daemons["n3"].stop()
    assert wait_until(lambda: put(client), PATIENCE)
    console.run_cluster(client, "members", "remove", "n3")
    peer, own = free_ports(2)
    peers = {"n1": three.peers["n1"], "n2": three.peers["n2"], "n4": peer}
    file = three_balancers.configuration("n4", peers, own, console.folder / "data") | {"workers": 1}
    file["coordination"]["embedded"]["join"] = True
    newcomer = console.stack.enter_context(Daemon(file, console.folder, environ=console.environ))
    console.run_cluster(client, "members", "add", f"http://127.0.0.1:{peer}")
    assert wait_until(lambda: put(own), PATIENCE), newcomer.stderr  # so that a short --wait is enough
    if console.run_cluster(client, "status", "--wait", "5") == 0:
        console.run_cluster(client, "members", "promote", "n4")
    listed = ask(client, "/v3/cluster/member/list", {"linearizable": True})
    assert listed is not None
    console.note("the voters are", sorted(each["name"] for each in listed["members"] if not each.get("isLearner")))


def restart_with_a_bad_file(console: Console) -> None:
    systemd = console.stack.enter_context(RealSystemd())
    web, admin = free_ports(2)
    good = site_file(
        listeners={"web": {"bind": f"127.0.0.1:{web}"}},
        admin={"bind": f"127.0.0.1:{admin}"},
        runtime_dir=str(systemd.folder / "runtime"),
        shutdown_delay="10ms",
    )
    path = systemd.folder / "balancer.yaml"
    path.write_text(yaml.safe_dump(good))
    variables = "".join(f"Environment={name}={value}\n" for name, value in console.environ.items())
    unit = console.printed_by("systemd-unit", str(path))
    (systemd.units / "balancer.service").write_text(f"{unit}[Service]\n{variables}")
    assert systemd.ctl("start", "balancer").returncode == 0, systemd.errors()
    path.write_text(yaml.safe_dump(good | {"pols": {}}))
    console.note("restart exits with", systemd.ctl("restart", "balancer").returncode)
    console.note("the port refuses:", wait_until(lambda: not is_listening(web), _GRACE))
    path.write_text(yaml.safe_dump(good))
    console.note("start exits with", systemd.ctl("start", "balancer").returncode)
    console.note("the site answers", get(("127.0.0.1", web), "/")[0])


SCRIPTS: dict[str, Callable[[Console], None]] = {
    script.__name__: script
    for script in (
        rolling_drain,
        rolling_drain_and_new_addresses,
        status_before_undrain,
        drain_and_new_weight,
        weight_0_and_100,
        deployment_and_rollback,
        reload_with_a_bad_file,
        reload_beside_a_trial,
        stop_beside_a_copy,
        replacing_a_member,
        restart_with_a_bad_file,
    )
}
