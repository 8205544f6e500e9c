"""Root reads a file only for the machine's own configuration, and only at a path that `user` cannot redirect."""

import io
import os
from collections.abc import Iterator
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import pytest
import yaml

from balancer.config.model.config import RootPaths
from balancer.config.reading.include import SECTIONS
from balancer.config.schema.base import Base, element
from balancer.config.schema.fields import ContentKind
from balancer.config.schema.file import File
from balancer.daemon.loading import loader_main
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.loader_messages import LENGTH, BadConfig, GoodConfig, Replacements, Sources
from balancer.daemon.loading.tls_files import tls_files
from balancer.daemon.privileges.root_paths import use_root_paths
from tests.support.network.certificates import authority, issued

pytestmark = [pytest.mark.ci, pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")]

NOBODY = getpwnam("nobody")
WORD = "only-root-may-know-this-word-0123456789"
DENIED = "user nobody may not read it"
FILE = "private/file.html"  # the extension is for error pages

ISSUER = {"issuer": "https://id.test", "audience": "app"}
OIDC = {"issuer": "https://id.test", "client_id": "app", "emails": ["ann@a.com"]}


def listener(**keys: Any) -> dict[str, Any]:
    return {"listeners": {"web": {"bind": "127.0.0.1:0", **keys}}, "routes": [{"respond": {}}]}


def route(**keys: Any) -> dict[str, Any]:
    return listener() | {"routes": [{"respond": {}, **keys}]}


def pool(**keys: Any) -> dict[str, Any]:
    return listener() | {"routes": [{"pool": "app"}], "pools": {"app": {"backends": ["127.0.0.1:9"], **keys}}}


def acme(**keys: Any) -> dict[str, Any]:
    return listener(tls={"acme": {"agree_to_terms": True, "hosts": ["a.com"], **keys}})


PAIR = {"cert": "cert.pem", "key": "key.pem"}
CERTIFICATES = {
    "Certificate.cert": listener(tls=PAIR | {"cert": FILE}),
    "Certificate.key": listener(tls=PAIR | {"key": FILE}),
    "ListenerTls.client_ca": listener(tls=PAIR | {"client_ca": FILE}),
    "PoolTls.ca": pool(tls={"ca": FILE}),
    "PoolTls.cert": pool(tls=PAIR | {"cert": FILE}),
    "PoolTls.key": pool(tls=PAIR | {"key": FILE}),
    "Acme.authority_ca": acme(authority_ca=FILE),
    "Jwt.ca": route(jwt=ISSUER | {"ca": FILE}),
    "Oidc.ca": route(oidc=OIDC | {"ca": FILE}),
    "Notify.ca": listener() | {"notify": {"url": "https://chat.test/", "ca": FILE}},
}
OTHER_FILES = {
    "Acme.shared_secret_file": acme(shared_secret_file=FILE),
    "ExternalAccount.key_file": acme(external_account={"key_id": "a", "key_file": FILE}),
    "Setting.file": acme(dns_provider={"name": "cloudflare", "settings": {"auth_token": {"file": FILE}}}),
    "BasicAuth.file": route(basic_auth={"file": FILE}),
    "Jwt.keys_file": route(jwt=ISSUER | {"keys_file": FILE}),
    "Jwt.token_file": route(jwt=ISSUER | {"token_file": FILE}),
    "Oidc.client_secret_file": route(oidc=OIDC | {"client_secret_file": FILE}),
    "Oidc.secret_file": route(oidc=OIDC | {"secret_file": FILE}),
    "Sticky.secret_file": pool(sticky={"cookie": "id", "secret_file": FILE}),
    "Notify.url_file": listener() | {"notify": {"url_file": FILE}},
    "error page of a listener": listener(error_pages={"502": FILE}),
    "error page of a route": route(error_pages={"502": FILE}),
    "networks of a listener": listener(deny={"file": FILE}),
    "networks of a match": route(match={"client": {"file": FILE}}),
    "function": route(python="private/rules.py:check"),
}
SETTINGS = CERTIFICATES | OTHER_FILES


class Machine:
    """Only root can read `private`. `his` belongs to the user."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.chmod(0o755)
        (folder / "his").mkdir()
        os.chown(folder / "his", NOBODY.pw_uid, -1)
        (folder / "private").mkdir(mode=0o700)
        pair = issued("site.test")
        self.pem = {"cert": Path(pair.cert_path).read_text(), "key": Path(pair.key_path).read_text()}
        self.pem["ca"] = Path(authority().cert_path).read_text()
        for name in ("cert", "key"):
            self.write(f"{name}.pem", self.pem[name], 0o644)
        for name in ("token", FILE, "private/rules.py"):
            self.write(name, WORD)

    def write(self, name: str, text: str, mode: int = 0o600) -> None:
        (self.folder / name).write_text(text)
        (self.folder / name).chmod(mode)

    def load(self, own: dict[str, Any], pushed: dict[str, Any] | None = None, memo: bytes = b"") -> Any:
        main = {"user": "nobody", **own}
        if pushed is not None:
            etcd = {"etcd": {"endpoints": ["http://127.0.0.1:1"]}}
            main |= {"include": "cluster:site", "admin": {"token_file": "token"}, "coordination": etcd}
        self.write("main.yaml", yaml.safe_dump(main))
        sources = Sources({"site": yaml.safe_dump(pushed).encode()}, memo=memo)
        answer = loader_main.read(str(self.folder / "main.yaml"), sources)
        assert (os.getresuid(), os.getresgid()) == ((0, 0, 0), (0, 0, 0))
        return answer


@pytest.fixture
def machine() -> Iterator[Machine]:
    with TemporaryDirectory() as name:
        yield Machine(Path(name))
    use_root_paths(RootPaths())


def assert_denied(answer: GoodConfig | BadConfig, reason: str = DENIED) -> None:
    assert isinstance(answer, BadConfig)
    assert reason in "\n".join(answer.problems)
    assert WORD[:20] not in "\n".join(answer.problems)


def file_keys(model: type[Base], seen: set[type[Base]]) -> Iterator[str]:
    seen.add(model)
    for name, field in model.model_fields.items():
        if model is File and name not in (*SECTIONS, "notify"):
            continue
        kind, inner = element(field.annotation)
        while kind in ("list", "dict"):
            kind, inner = element(inner)
        if kind == "model" and inner not in seen:
            yield from file_keys(inner, seen)
        kinds = (*field.metadata, *getattr(inner, "__metadata__", ()))
        if any(isinstance(each, ContentKind) and each.label == "path or cluster:NAME" for each in kinds):
            yield f"{model.__name__}.{name}"


def test_each_file_that_a_shared_configuration_can_name_has_a_row() -> None:
    assert set(file_keys(File, set())) == {name for name in SETTINGS if "." in name}


@pytest.mark.parametrize("name", SETTINGS)
def test_root_reads_for_the_own_file_but_not_for_a_pushed_one(machine: Machine, name: str) -> None:
    assert_denied(machine.load({}, SETTINGS[name]))
    assert DENIED not in str(machine.load(SETTINGS[name]))


@pytest.mark.parametrize("name", SETTINGS)
def test_root_follows_no_link_of_the_user(machine: Machine, name: str) -> None:
    (machine.folder / "his" / "link").symlink_to("../private")
    own = yaml.safe_load(yaml.safe_dump(SETTINGS[name]).replace("private/", "his/link/"))
    assert_denied(machine.load(own), "nobody could replace it")


@pytest.mark.parametrize("name", SETTINGS)
def test_a_listed_directory_opens_only_certificates_and_keys(machine: Machine, name: str) -> None:
    answer = machine.load({"certificate_dirs": "private"}, SETTINGS[name])
    if name in OTHER_FILES:
        assert_denied(answer)
    else:
        assert DENIED not in str(answer)


def test_a_pushed_pair_is_read_through_the_links_of_certbot_also_after_a_renewal(machine: Machine) -> None:
    for name in ("live", "archive"):
        (machine.folder / "private" / name).mkdir(mode=0o700)
    machine.write("private/archive/key1.pem", machine.pem["key"])
    key = machine.folder / "private/live/key.pem"
    key.symlink_to("../archive/key1.pem")
    answer = machine.load({"certificate_dirs": "private"}, listener(tls=PAIR | {"key": str(key)}))
    assert answer.files[str(key)] == machine.pem["key"].encode()
    [pair] = tls_files(answer.config)
    assert replaced(answer, pair).files[str(key)] == machine.pem["key"].encode()


def replaced(answer: GoodConfig, wanted: Any) -> FileContents:
    question = Sources(replacements=Replacements([wanted], NOBODY.pw_gid, answer.config.root_paths))
    output = io.BytesIO()
    loader_main.serve("", io.BytesIO(msgspec.json.encode(question)), output)
    return msgspec.msgpack.decode(output.getvalue()[LENGTH:], type=FileContents)


@pytest.mark.parametrize("path", ["private/../private2/key.pem", "private2/key.pem", "private/out/key.pem"])
def test_no_path_leaves_a_listed_directory(machine: Machine, path: str) -> None:
    (machine.folder / "private2").mkdir(mode=0o700)
    (machine.folder / "private" / "out").symlink_to("../private2")
    machine.write("private2/key.pem", machine.pem["key"])
    assert_denied(machine.load({"certificate_dirs": "private"}, listener(tls=PAIR | {"key": path})))


@pytest.mark.parametrize("how", ["symlink_to", "hardlink_to"])
@pytest.mark.parametrize("is_pushed", [False, True])
def test_a_page_that_the_user_replaces_by_a_link_is_not_read_again(machine: Machine, how: str, is_pushed: bool) -> None:
    machine.write("his/page.html", "sorry", 0o644)
    site = route(error_pages={"502": "his/page.html"})
    answer = machine.load({}, site) if is_pushed else machine.load(site)
    page = machine.folder / "his/page.html"
    assert replaced(answer, str(page)).files == {str(page): b"sorry"}
    page.unlink()
    getattr(page, how)(machine.folder / FILE)
    assert replaced(answer, str(page)).files == {}


@pytest.mark.parametrize("path", ["token", FILE])
def test_a_file_stays_closed_to_a_push_although_the_own_file_names_it(machine: Machine, path: str) -> None:
    own = {"pools": {"own": {"backends": ["127.0.0.1:9"], "sticky": {"cookie": "id", "secret_file": FILE}}}}
    assert_denied(machine.load(own, route(oidc=OIDC | {"client_secret_file": path})))


def test_a_key_of_a_listed_directory_is_no_other_file(machine: Machine) -> None:
    machine.write(FILE, machine.pem["key"])
    pushed = listener(tls=PAIR | {"key": FILE}, error_pages={"502": FILE})
    assert_denied(machine.load({"certificate_dirs": "private"}, pushed))


def test_a_pushed_condition_is_foreign_also_in_an_own_route(machine: Machine) -> None:
    pushed = {"conditions": {"office": {"client": {"file": FILE}}}}
    assert_denied(machine.load(route(match={"conditions": ["office"]}), pushed))


def test_a_pushed_route_does_not_become_own_by_the_name_of_an_own_route(machine: Machine) -> None:
    pushed = {"routes": [{"name": "same", "respond": {}, "deny": {"file": FILE}}]}
    answer = machine.load(route(name="same"), pushed)
    assert isinstance(answer, BadConfig)
    assert WORD[:20] not in str(answer)


def test_the_origins_are_also_known_for_the_routes_that_a_reload_skips(machine: Machine) -> None:
    def routes(stem: str, **keys: Any) -> list[dict[str, Any]]:
        return [{"name": f"{stem}{n}", "match": {"path": f"/{stem}{n}"}, "respond": {}, **keys} for n in range(30)]

    machine.write("public.html", "sorry", 0o644)
    own = listener() | {"routes": routes("own", error_pages={"502": FILE})}
    pushed = {"routes": routes("pushed", error_pages={"502": "public.html"})}
    first = machine.load(own, pushed)
    assert first.memo
    pushed["routes"][3]["respond"] = {"status": 204}
    second = machine.load(own, pushed, first.memo)
    assert second.config.root_paths == first.config.root_paths
    assert second.config.root_paths.to_read == {str(machine.folder / name) for name in (FILE, "token")}


def test_an_included_file_is_own_only_if_the_user_cannot_change_it(machine: Machine) -> None:
    text = yaml.safe_dump(route(error_pages={"502": FILE}))
    machine.write("private/site.yaml", text)
    assert isinstance(machine.load({"include": "private/*.yaml"}), GoodConfig)
    machine.write("his/site.yaml", text, 0o644)
    machine.write("open.yaml", text, 0o666)
    for name in ("his/site.yaml", "open.yaml"):
        assert_denied(machine.load({"include": name}))


def test_root_includes_no_file_through_a_link_of_the_user(machine: Machine) -> None:
    machine.write("private/site.yaml", f"{WORD}: 1")
    (machine.folder / "his" / "site.yaml").symlink_to("../private/site.yaml")
    assert_denied(machine.load({"include": "his/*.yaml"}), "Permission denied")


def test_a_pushed_kubeconfig_and_its_files_are_read_as_the_user(machine: Machine) -> None:
    kubeconfig = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": "https://127.0.0.1:1"}}],
        "users": [{"name": "a", "user": {"tokenFile": FILE}}],
    }
    machine.write("kubeconfig", yaml.safe_dump(kubeconfig), 0o644)
    for path in ("kubeconfig", FILE):
        source = {"kubernetes": {"service": "app", "kubeconfig": path}}
        assert_denied(machine.load({}, pool() | {"pools": {"app": {"backends_from": source}}}), "Permission denied")


def test_root_lists_no_directory_for_a_push(machine: Machine) -> None:
    (machine.folder / "private" / WORD).symlink_to("/etc")
    answer = machine.load({}, listener() | {"routes": [{"files": "private"}]})
    assert WORD not in str(answer)


def test_root_creates_only_the_logs_sockets_and_directories_of_the_own_file(machine: Machine) -> None:
    def creating(name: str) -> dict[str, Any]:
        tls = {"acme": {"agree_to_terms": True, "hosts": [f"{name}.com"], "storage": f"his/{name}"}}
        keys = {"bind": f"unix:his/{name}.sock", "access_log": f"his/{name}.log", "tls": tls}
        return {"listeners": {name: keys}}

    answer = machine.load(creating("own") | {"routes": [{"respond": {}}]}, creating("pushed"))
    mine = {Path(path).name for path in answer.config.root_paths.to_create if "/his/" in path}
    assert mine == {"own", "own.sock", "own.log"}


def test_a_pushed_log_needs_the_rights_of_the_user(machine: Machine) -> None:
    for path in ("token", "new.log"):
        assert_denied(machine.load({}, listener(access_log=f"./{path}")), "user nobody may not write to")
    assert isinstance(machine.load(listener(access_log="./new.log")), GoodConfig)


def test_a_token_that_the_user_can_read_causes_a_warning(machine: Machine) -> None:
    assert not [each for each in machine.load({}, listener()).warnings if "gives control" in each]
    os.chown(machine.folder / "token", NOBODY.pw_uid, -1)
    assert [each for each in machine.load({}, listener()).warnings if "gives control" in each]
