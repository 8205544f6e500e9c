"""`balancer cluster certificates`: which files it creates, keeps or refuses to replace, and what it prints."""

import os
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.transport.tls.certificate_authority import Authority, credential_in
from balancer.transport.tls.x509 import read_certificates
from tests.support.network.certificates import issued

FILE = """\
admin: {hosts: [cluster.example]}
listeners: {web: {bind: 127.0.0.1:8080}}
routes: [{name: all, respond: {status: 200}}]
coordination:
  embedded: {name: n1, members: {n1: "10.0.0.1:7001", n2: "n2.example:7001", eu/n3: "[fd00::3]:7001"}, data_dir: d}
"""


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """A file that `balancer check` refuses, because its members have neither TLS nor a secret."""
    path = tmp_path / "n1.yaml"
    path.write_text(FILE)
    return path


def make(config: Path, *options: str) -> Result:
    return CliRunner().invoke(main, ["cluster", "certificates", str(config), *options])


def test_each_member_gets_a_certificate_for_its_hosts_and_a_configuration_line(config: Path) -> None:
    done = make(config)
    assert done.exit_code == 0, done.output
    folder = config.parent / "certificates"
    names = ["ca", "eu%2Fn3", "n1", "n2"]
    assert sorted(path.name for path in folder.iterdir()) == [f"{n}.{kind}" for n in names for kind in ("key", "pem")]
    [second] = read_certificates((folder / "n2.pem").read_bytes())
    assert second.names == ("n2.example", "cluster.example", "localhost", "127.0.0.1", "::1")
    assert read_certificates((folder / "eu%2Fn3.pem").read_bytes())[0].names[0] == "fd00::3"
    assert {stat.S_IMODE(path.stat().st_mode) for path in folder.glob("*.key")} == {0o600}
    assert "  n2 at n2.example: ca.pem, n2.pem, n2.key\n" in done.output
    assert "tls: {ca: certificates/ca.pem, cert: certificates/n2.pem, key: certificates/n2.key}\n" in done.output


def test_a_second_run_replaces_only_outdated_certificates(config: Path) -> None:
    assert make(config).exit_code == 0
    folder = config.parent / "certificates"
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    config.write_text(FILE.replace("n2.example", "10.0.0.2").replace("name: n1,", "name: n1, client: 10.1.0.1:2379,"))
    done = make(config)
    changed = {path.name for path in folder.iterdir() if before[path.name] != path.read_bytes()}
    assert changed == {"n1.pem", "n1.key", "n2.pem", "n2.key"}
    assert "n2.pem: replaced, because the old one was not for 10.0.0.2; valid for 10.0.0.2, " in done.output
    assert "eu%2Fn3.pem: unchanged, valid until" in done.output


@pytest.mark.skipif(os.geteuid() != 0, reason="changes the owner of a file")
def test_a_renewed_key_keeps_its_owner(config: Path) -> None:
    """The daemon may run as a user without the rights of root, and must still be able to read the key."""
    make(config)
    key = config.parent / "certificates" / "n1.key"
    os.chown(key, 1234, 1234)
    config.write_text(FILE.replace("10.0.0.1", "10.0.0.5"))
    assert "n1.pem: replaced" in make(config).output
    assert (key.stat().st_uid, stat.S_IMODE(key.stat().st_mode)) == (1234, 0o600)


def test_a_client_gets_only_its_own_certificate(config: Path) -> None:
    assert "ca.pem does not exist; run this command on the machine" in make(config, "--client", "deploy").output
    make(config)
    done = make(config, "--client", "deploy", "--client", "a b")
    assert done.exit_code == 0, done.output
    [client] = read_certificates((config.parent / "certificates" / "deploy.pem").read_bytes())
    assert (client.title, client.serves) == ("deploy", False)
    assert "n1" not in done.output
    assert "deploy.pem: unchanged" in make(config, "--client", "deploy").output


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("n1", "n1 is the name of a member"),
        ("ca", "ca is the name of the authority"),
        ("", "cannot be the name of a client; write 1 to 64 characters"),
        ("x" * 65, "cannot be the name of a client"),
        ("a\nb", "cannot be the name of a client"),
    ],
)
def test_an_invalid_client_name_is_refused(config: Path, name: str, words: str) -> None:
    make(config)
    done = make(config, "--client", name)
    assert done.exit_code == 2
    assert words in " ".join(done.output.split())


def test_certificates_of_other_authorities_are_not_replaced(config: Path) -> None:
    folder = config.parent / "mine"
    folder.mkdir()
    foreign = issued("10.0.0.1")
    (folder / "n1.pem").write_bytes(foreign.cert)
    done = make(config, "--folder", str(folder))
    assert done.exit_code == 1
    assert "n1.pem is not a certificate of this authority; move it away" in done.output
    assert (folder / "n1.pem").read_bytes() == foreign.cert
    (folder / "ca.key").unlink()
    assert "ca.key does not exist" in make(config, "--folder", str(folder)).output
    (folder / "ca.key").write_bytes(foreign.key)
    assert "ca.key is not the key of the authority" in make(config, "--folder", str(folder)).output


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (FILE.partition("coordination:")[0], "has no embedded cluster; add one"),
        (FILE.replace('"10.0.0.1:7001"', "10.0.0.1"), "has no port"),
        (FILE.replace("eu/n3", "ca"), "a member cannot have the name ca"),
    ],
)
def test_a_file_without_usable_members_is_refused(config: Path, text: str, words: str) -> None:
    config.write_text(text)
    done = make(config)
    assert done.exit_code == 1
    assert words in done.output
    assert not (config.parent / "certificates").exists()


def test_the_output_shows_the_chown_command_that_lets_the_daemon_read_the_key(config: Path) -> None:
    config.write_text("user: nobody\n" + FILE)
    assert "chown nobody certificates/" in make(config).output


@pytest.mark.parametrize(
    ("client", "address"), [("10.1.0.1:2480", "10.1.0.1:2480"), ("0.0.0.0:2480", "127.0.0.1:2480")]
)
def test_the_example_for_a_client_has_the_address_of_the_member(config: Path, client: str, address: str) -> None:
    config.write_text(FILE.replace("name: n1,", f"name: n1, client: {client!r},"))
    assert make(config).exit_code == 0
    assert f"balancer cluster --endpoints https://{address} --ca " in make(config, "--client", "deploy").output


def test_a_renewal_covers_all_certificates_of_the_folder(config: Path) -> None:
    make(config)
    make(config, "--client", "young")
    folder = config.parent / "certificates"
    (folder / "young.key").unlink()
    authority = Authority.load((folder / "ca.pem").read_bytes(), (folder / "ca.key").read_bytes())
    long_ago = datetime.now(UTC) - timedelta(days=725)
    old = {
        "a%2Fb": authority.client("a/b", long_ago),
        "n4": authority.member("n4", ["10.0.0.4", "n4.example"], long_ago),
    }
    for stem, pair in old.items():
        (folder / f"{stem}.pem").write_bytes(pair.certificate)
        (folder / f"{stem}.key").write_bytes(pair.key)
    (folder / "foreign.pem").write_bytes(issued().cert_path.read_bytes())
    (folder / "bundle.pem").write_bytes(old["n4"].certificate + old["n4"].key)
    (folder / "copy.pem").write_bytes(authority.certificate)
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    done = make(config)
    changed = {path.name for path in folder.iterdir() if before[path.name] != path.read_bytes()}
    assert changed == {"a%2Fb.pem", "a%2Fb.key", "n4.pem", "n4.key"}
    assert read_certificates((folder / "a%2Fb.pem").read_bytes())[0].title == "a/b"
    assert read_certificates((folder / "n4.pem").read_bytes())[0].names == ("10.0.0.4", "n4.example")
    assert (done.exit_code, done.output.count("not renewed")) == (0, 3)
    assert "to the client a/b" in done.output


def test_a_client_has_the_rights_that_were_given_last(config: Path) -> None:
    def rights() -> set[str]:
        return set(credential_in((config.parent / "certificates" / "app.pem").read_bytes()).rights)

    assert make(config).exit_code == 0
    assert make(config, "--client", "app", "--may", "push,register").exit_code == 0
    assert (make(config).exit_code, rights()) == (0, {"push", "register"})
    assert "had other rights" in make(config, "--client", "app").output
    assert rights() == set()
    assert "there is no right 'root'" in make(config, "--client", "app", "--may", "root").output
