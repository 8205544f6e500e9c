"""`cluster:NAME` in place of a file, without a daemon."""

import os
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from balancer.admin.secrets import SecretsChange
from balancer.admin.shared_config import Version
from balancer.cli.local_config import read_local_config
from balancer.cli.main import main
from balancer.config.labels.checked import Checker
from balancer.config.labels.options import LabelError
from balancer.config.reading.shared_parts import SECRETS, awaited_in, side_tasks_lost, with_shared_of
from balancer.credentials.cluster_token import new_token, read_token
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.config_file import load_texts
from balancer.daemon.loading.file_contents import read_replaced
from balancer.daemon.loading.loader_messages import GoodConfig, Sources
from balancer.daemon.loading.tls_files import Purpose, TlsFiles
from balancer.daemon.saved_state.state_folder import save_shared
from balancer.fleet.saved import saved_shared
from balancer.fleet.shared_config.secret_changes import changed_text
from tests.support.network.certificates import authority, issued

MACHINE = """\
runtime_dir: run
admin: {token_file: token}
coordination: {etcd: {endpoints: ["http://127.0.0.1:1"], token_file: cluster.token}}
"""
SITE = """\
notify: cluster:webhook
listeners:
  web:
    bind: "127.0.0.1:0"
    tls: {certificates: [{cert: "cluster:site.crt", key: "cluster:site.key"}], client_ca: "cluster:ca"}
routes:
  - name: all
    pool: app
    deny: [{file: "cluster:banned"}]
    basic_auth: {file: "cluster:staff"}
    error_pages: cluster:sorry.html
    headers: {request: {set: {X-Zone: "cluster:eu"}}}
pools:
  app:
    backends: ["127.0.0.1:9001"]
    tls: {ca: "cluster:ca"}
    sticky: {cookie: server, secret_file: "cluster:cookies"}
"""
PLAIN = 'listeners: {web: {bind: "127.0.0.1:0", pool: app}}\npools: {app: {backends: ["127.0.0.1:9001"]}}\n'
URL = "https://chat.test/hooks/KEY"


def contents() -> dict[str, bytes]:
    pair = issued("site.test")
    return {
        "site.crt": pair.cert,
        "site.key": pair.key,
        "ca": authority().cert,
        "banned": b"192.0.2.0/24\n",
        "staff": b"ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n",
        "sorry.html": b"<p>sorry",
        "cookies": b"c" * 32,
        "webhook": f"{URL}\n".encode(),
    }


def text_of(secrets: dict[str, bytes]) -> str:
    return changed_text(None, SecretsChange(put=secrets), author="ann", time="")


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    for name in ("token", "cluster.token"):
        Path(name).touch(0o600)
        Path(name).write_text(new_token())


def read(site: str, secrets: dict[str, bytes], own: str = "", pushed: str = ""):
    Path("machine.yaml").write_text(MACHINE + own + "include: [cluster:site]\n")
    shared = {"site": site.encode(), SECRETS: text_of(secrets).encode()}
    return loader_main.read("machine.yaml", Sources(shared, pushed=pushed))


def test_each_kind_of_file_comes_from_the_cluster():
    good = read(SITE, contents())
    assert isinstance(good, GoodConfig), good
    for name in ("site.crt", "site.key", "ca", "staff", "sorry.html", "cookies"):
        assert good.files[f"cluster:{name}"] == contents()[name]
    assert "file:cluster:banned" in good.files
    assert good.config.notify.url == URL
    assert load_texts(good.texts, "machine.yaml", lambda _: []).config == good.config


@pytest.mark.parametrize("missing", ["", "site.key"])
def test_each_kind_of_file_counts_as_a_use_of_its_secret_and_a_header_does_not(missing):
    secrets = {name: content for name, content in contents().items() if name != missing} | {"eu": b"unused"}
    assert read(SITE, secrets).texts.named_secrets == tuple(sorted(contents()))


@pytest.mark.parametrize("name", ["site.key", "ca", "banned", "webhook"])
def test_a_wrong_content_is_refused_at_its_place(name):
    problem = read(SITE, contents() | {name: b"nonsense\n"}).problems[0]
    assert problem.startswith("cluster:site:")
    assert f"cluster:{name}" in problem


@pytest.mark.parametrize("name", ["staff", "banned"])
def test_nothing_is_served_without_a_secret_and_no_push_may_name_it(name):
    others = {each: content for each, content in contents().items() if each != name}
    waiting = read(SITE, others)
    assert (waiting.config.listeners, awaited_in(waiting.texts)) == ((), [name])
    [problem] = read(SITE, others, pushed="site").problems
    assert f"balancer secret put {name} FILE" in problem


@pytest.mark.parametrize("section", ["notify", "tracing"])
def test_a_side_task_without_its_secret_is_off_and_traffic_is_served(section):
    own = 'tracing: {collector: "https://traces.test", ca: "cluster:tracing"}\n'
    secrets = contents() | {"tracing": authority().cert}
    whole = read(SITE, secrets, own)
    del secrets["webhook" if section == "notify" else "tracing"]
    started = read(SITE, secrets, own)
    assert started.config == replace(whole.config, **{section: None}) != whole.config
    assert awaited_in(started.texts) == []
    assert "balancer secret put" in side_tasks_lost(started.texts, whole.texts)[0]
    assert side_tasks_lost(started.texts, started.texts) == []


def test_a_secret_of_a_side_task_and_a_guard_stops_traffic():
    others = {name: content for name, content in contents().items() if name != "ca"}
    waiting = read(SITE, others, 'tracing: {collector: "https://traces.test", ca: "cluster:ca"}\n')
    assert (waiting.config.listeners, awaited_in(waiting.texts)) == ((), ["ca"])


@pytest.mark.parametrize(
    ("directory_mode", "mode", "mount_flags", "is_warned"),
    [(0o755, 0o644, 0, True), (0o755, 0o640, 0, False), (0o700, 0o644, 0, False), (0o755, 0o644, os.ST_RDONLY, False)],
)
def test_a_token_that_all_accounts_can_read_gets_a_warning(monkeypatch, directory_mode, mode, mount_flags, is_warned):
    disk = os.statvfs("/tmp")
    sizes = {name: getattr(disk, name) for name in dir(disk) if name.startswith("f_")}
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(**sizes | {"f_flag": mount_flags}))
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # others cannot enter `tmp_path`
        Path(directory).chmod(directory_mode)
        token = Path(directory, "cluster.token")
        token.write_text(new_token())
        token.chmod(mode)
        Path("machine.yaml").write_text(MACHINE.replace("cluster.token", str(token)) + PLAIN)
        assert (f"chmod 600 {token}" in "".join(loader_main.read("machine.yaml").warnings)) == is_warned


@pytest.mark.parametrize("has_token", [True, False])
def test_a_shared_url_gets_a_warning_only_without_a_cluster_token(has_token):
    machine = MACHINE if has_token else MACHINE.replace(", token_file: cluster.token", "")
    Path("machine.yaml").write_text(machine + "include: [cluster:site]\n")
    good = loader_main.read("machine.yaml", Sources({"site": f"notify: {URL}\n{PLAIN}".encode()}))
    assert ("can read this URL" in "".join(good.warnings)) != has_token


def test_a_rollback_brings_back_the_secrets_that_only_the_old_version_names():
    before, after = read(SITE, contents()), read(PLAIN, contents())
    texts = with_shared_of(after.texts, before.texts, "site")
    assert loader_main.read("machine.yaml", Sources(texts=texts)).config == before.config


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (MACHINE.replace("token_file: token", "token_file: 'cluster:a'"), "cannot be a secret of the cluster"),
        (MACHINE.replace("token_file: token", "token_file: cluster.token"), "has the cluster token"),
        (MACHINE.replace("file: token", "file: token, read_token_file: cluster.token"), "has the cluster token"),
        (MACHINE.replace("endpoints", "user: a, password_file: cluster.token, endpoints"), "has the cluster token"),
        (MACHINE + "notify: cluster:../a\n", "is no name of a secret"),
        (MACHINE + "notify: {after: 1s}\n", "notify.url: is missing"),
        (MACHINE + f"notify: {{url: '{URL}', url_file: a}}\n", "url is set too"),
        (MACHINE + "include: [cluster:_secrets]\n", "is no name of a shared configuration"),
        ("notify: cluster:webhook\n", "add `token_file`"),
    ],
)
def test_mistakes(text, message):
    Path("machine.yaml").write_text(text + PLAIN)
    problems = loader_main.read(
        "machine.yaml", Sources({SECRETS: text_of(contents()).encode()} if "coord" in text else {})
    )
    assert message in "\n".join(problems.problems)


def test_labels_cannot_name_a_secret():
    route = {"name": "a", "respond": {"status": 200}, "basic_auth": {"file": "cluster:staff"}}
    with pytest.raises(LabelError, match="only the configuration"):
        Checker().plain({"routes": [route]})


def test_a_shared_notify_yields_to_that_of_the_machine():
    shared = read(f"notify: {URL}\n{PLAIN}", {})
    assert shared.config.notify.url == URL
    own = read(SITE, contents(), own="notify: https://own.test/\n")
    assert own.config.notify.url == "https://own.test/"
    assert any("has its own notify" in each for each in own.warnings)


def test_the_saved_copy_needs_the_token():
    Path("machine.yaml").write_text(MACHINE + "include: [site.yaml]\n")
    Path("site.yaml").write_text(SITE)
    copy = saved_shared.Copy((Version(number=1, digest="", time="", author=""),), text_of(contents()))
    save_shared(
        Path("run").absolute(),
        saved_shared.encoded({SECRETS: copy}, saved_shared.seal(copy, read_token("cluster.token"))),
    )
    assert b"site.key" not in Path("run", saved_shared.FILE).read_bytes()
    assert read_local_config("machine.yaml").config.listeners
    Path("cluster.token").write_text(new_token())
    checked = CliRunner().invoke(main, ["check", "machine.yaml"])
    assert (checked.exit_code, "cluster:site.key is not among the secrets" in checked.output) == (0, True)


def test_a_replaced_certificate_is_checked_against_its_key_in_the_cluster():
    pair, other = issued("site.test"), issued("other.test")
    for key, is_usable in ((pair.key, True), (other.key, False)):
        wanted = TlsFiles("web", Purpose.SERVER, str(pair.cert_path), "cluster:k", secrets=(("cluster:k", key),))
        assert (str(pair.cert_path) in read_replaced([wanted]).files) == is_usable
