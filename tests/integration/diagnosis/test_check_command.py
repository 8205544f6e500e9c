"""Tests of `balancer check` and `balancer schema`, run as users run them."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import chdir
from pathlib import Path

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.network.certificates import authority, issued, openssl

ROOT = Path(__file__).parents[3]
EXAMPLES = sorted((ROOT / "config").glob("*.yaml"))
GOOD = (ROOT / "config" / "minimal.yaml").read_text()


def balancer(*arguments: str | Path, **environ: str) -> subprocess.CompletedProcess[str]:
    """Run the command in this process, because the start of a new process would take most of the time."""
    with chdir(ROOT):
        result = CliRunner().invoke(main, [*map(str, arguments)], env=environ)
    return subprocess.CompletedProcess(arguments, result.exit_code, result.stdout, result.stderr)


def balancer_process(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run the command in a new process, as users do."""
    command = [sys.executable, "-m", "balancer", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, cwd=ROOT, check=False)


def findings(run: subprocess.CompletedProcess[str]) -> list[str]:
    """The lines without the notes, which depend on the machine and on the user of the test."""
    return [line for line in run.stdout.splitlines() if not line.startswith("note: ")]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A copy of the examples, with the certificates, the users and the site that some of them need."""
    for file in EXAMPLES:
        shutil.copy(file, tmp_path)
    (tmp_path / "users").write_text("ann:$5$RKVOPx0w4WctJl/H$PSjoWP0Vww5JYaogTcBNuhBn7vMbNPqAf6hBPqQmUB4\n")
    (tmp_path / "html").mkdir()
    (tmp_path / "html" / "index.php").touch()
    site = tmp_path / "wordpress.yaml"
    site.write_text(site.read_text().replace("/var/www/html", str(tmp_path / "html")))
    for name in ("site", "api"):
        pair = issued(f"{name}.example.com")
        shutil.copy(pair.cert_path, tmp_path / f"{name}.pem")
        shutil.copy(pair.key_path, tmp_path / f"{name}.key")
    return tmp_path


@pytest.mark.parametrize("example", [file.name for file in EXAMPLES])
def test_every_example_is_valid(folder: Path, example: str) -> None:
    run = balancer("check", folder / example)
    result, *notes = run.stdout.splitlines()
    assert (run.returncode, result, run.stderr) == (0, f"{folder / example}: good", "")
    assert all(note.startswith("note: ") for note in notes)


@pytest.mark.parametrize("member", ["n1", "n2", "n3"])
def test_each_file_in_the_example_with_three_members_is_valid(member: str) -> None:
    file = ROOT / "config" / "cluster-3" / f"{member}.yaml"
    run = balancer("check", file)
    assert (run.returncode, run.stdout.splitlines()[0], run.stderr) == (0, f"{file}: good", "")


def test_the_readme_of_the_examples_names_each_example() -> None:
    readme = (ROOT / "config" / "README.md").read_text()
    for file in EXAMPLES:
        assert f"[{file.name}]({file.name})" in readme


def test_mistakes_are_printed_with_their_places_and_set_the_exit_status() -> None:
    file = "tests/unit/config/twelve_mistakes.yaml"
    run = balancer_process("check", file)
    assert run.returncode == 1
    *lines, last = findings(run)
    assert len(lines) == 12
    assert lines[0] == f"{file}:2:1: worker: unknown key `worker`; did you mean workers?"
    assert last == f"{file}: 12 errors"


def test_a_file_with_warnings_is_valid_and_the_warnings_are_printed(tmp_path: Path) -> None:
    file = tmp_path / "f.yaml"
    file.write_text(GOOD + '  spare: {backends: ["127.0.0.1:9003"]}\n')
    run = balancer("check", file)
    assert run.returncode == 0
    warning, last = findings(run)
    assert ": pools.spare: warning: " in warning
    assert last == f"{file}: good, 1 warning"


def test_the_json_output_has_the_same_problems(tmp_path: Path) -> None:
    run = balancer("check", "--json", "tests/unit/config/twelve_mistakes.yaml")
    assert run.returncode == 1
    result = json.loads(run.stdout)
    assert result["good"] is False
    assert len(result["problems"]) == 12
    assert result["problems"][1] == {
        "file": "tests/unit/config/twelve_mistakes.yaml",
        "line": 3,
        "column": 14,
        "path": "log.level",
        "message": "`verbose` is not possible; possible here: debug, info, warning, error",
        "warning": False,
    }
    good = json.loads(balancer("check", "config/minimal.yaml", "--json").stdout)
    notes = good.pop("notes")
    assert good == {"file": "config/minimal.yaml", "good": True, "problems": []}
    assert [f"note: {note}" for note in notes] == balancer("check", "config/minimal.yaml").stdout.splitlines()[1:]


def unusable(path: Path, right: str) -> None:
    run = balancer("check", path)
    assert (run.returncode, run.stdout) == (2, "")
    assert right in run.stderr
    assert "Traceback" not in run.stderr


def test_a_file_that_cannot_be_read_is_unusable(tmp_path: Path) -> None:
    unusable(tmp_path / "none.yaml", "no such file")
    unusable(tmp_path, "is a directory")
    large = tmp_path / "large.yaml"
    large.write_bytes(b"a: b\n" * 2_100_000)
    unusable(large, "larger than 4 MiB")
    unusable(large / "below", "cannot be read")


@pytest.mark.skipif(os.geteuid() == 0, reason="root may read every file")
def test_a_file_of_another_user_is_unusable(tmp_path: Path) -> None:
    file = tmp_path / "f.yaml"
    file.write_text(GOOD)
    file.chmod(0)
    unusable(file, "may not be read")


def test_an_unusable_file_is_reported_in_json_too(tmp_path: Path) -> None:
    run = balancer("check", "--json", tmp_path)
    assert run.returncode == 2
    result = json.loads(run.stdout)
    assert (result["good"], result["problems"]) == (False, [])
    assert "is a directory" in result["unusable"]


@pytest.mark.parametrize(
    ("data", "right"),
    [(b"", ":1:1: (file): the file is empty"), (b"a: \xff", ":1:4: (file): the byte 0xff is not UTF-8")],
)
def test_an_empty_file_is_invalid(tmp_path: Path, data: bytes, right: str) -> None:
    file = tmp_path / "f.yaml"
    file.write_bytes(data)
    run = balancer("check", file)
    assert run.returncode == 1
    assert right in run.stdout


def test_the_file_can_use_values_of_environment_variables(tmp_path: Path) -> None:
    file = tmp_path / "f.yaml"
    file.write_text(GOOD + "workers: ${BALANCER_TEST_WORKERS}\n")
    assert balancer("check", file, BALANCER_TEST_WORKERS="2").returncode == 0
    assert "is not set" in balancer("check", file).stdout


TLS = """
listeners:
  web:
    bind: 127.0.0.1:8080
    tls:
      certificates:
        - cert: CERT
          key: KEY
      client_ca: CA
routes: [{name: all, pool: app}]
pools:
  app:
    tls:
      ca: CA
      cert: CERT
      key: KEY
    backends: ["127.0.0.1:9001"]
admin: {bind: "0.0.0.0:9901", token_file: TOKEN}
"""


def tls_lines(folder: Path, **files: str) -> list[str]:
    """The lines of the output, without the name of the file. The checked files are those in `folder`."""
    names = {"CERT": "site.pem", "KEY": "site.key", "CA": "site.pem", "TOKEN": "token", **files}
    text = TLS
    for word, name in names.items():
        text = text.replace(word, name)
    file = folder / "f.yaml"
    file.write_text(text)
    return [line.removeprefix(f"{file}:") for line in findings(balancer("check", file))]


def test_files_named_in_the_configuration_are_checked(folder: Path) -> None:
    (folder / "token").write_text("secret\n")
    assert tls_lines(folder, CA=str(authority().cert_path)) == [" good"]


def test_the_error_for_a_missing_file_shows_the_position_of_its_name(folder: Path) -> None:
    lines = tls_lines(folder, CERT="no.pem", KEY="no.key", CA="no-ca.pem", TOKEN="no-token")
    places = [line.split(": ")[0] + " " + line.split(": ")[1] for line in lines[:-1]]
    assert places == [
        "7:17 listeners.web.tls.certificates[0].cert",
        "8:16 listeners.web.tls.certificates[0].key",
        "9:18 listeners.web.tls.client_ca",
        "14:11 pools.app.tls.ca",
        "15:13 pools.app.tls.cert",
        "16:12 pools.app.tls.key",
        "18:43 admin.token_file",
    ]
    assert all("does not exist" in line for line in lines[:-1])


def test_missing_files_are_reported_together_with_other_mistakes(tmp_path: Path) -> None:
    file = tmp_path / "x.yaml"
    file.write_text(
        "listeners: {web: {bind: 127.0.0.1:0, wrong: 1}}\nroutes: [{name: all, pool: gone}]\n"
        "pools: {app: {backends: ['127.0.0.1:1'], tls: {ca: no.pem}}}\n"
    )
    run = balancer("check", file)
    paths = [line.split(": ")[1] for line in findings(run)[:-1]]
    assert (run.returncode, paths) == (1, ["listeners.web.wrong", "routes[0].pool", "pools.app.tls.ca"])


@pytest.mark.parametrize(
    ("access", "why"), [("none/access.log", "there is no folder {}/none; "), (".", "{} is a folder; ")]
)
def test_an_impossible_path_of_a_log_file_is_reported(folder: Path, access: str, why: str) -> None:
    (folder / "a.yaml").write_text(f"log: {{access: ./{access}}}\n{GOOD}")
    run = balancer("check", folder / "a.yaml")
    assert run.returncode == 1
    assert run.stdout.startswith(f"{folder}/a.yaml:1:15: log.access: {why.format(folder)}")


def test_the_log_file_of_a_route_is_checked_too(folder: Path) -> None:
    routes = "routes: [{name: off, enabled: false, respond: {}}, {name: a, respond: {}, access_log: none/a.log}]"
    (folder / "a.yaml").write_text(f"listeners: {{web: {{bind: '127.0.0.1:0'}}}}\n{routes}\n")
    run = balancer("check", folder / "a.yaml")
    assert run.returncode == 1
    assert f": routes[1].access_log: there is no folder {folder}/none; " in run.stdout


def test_files_with_unusable_content_are_reported(folder: Path) -> None:
    (folder / "token").write_text("  \n")
    (folder / "junk.pem").write_text("junk\n")
    other = tls_lines(folder, KEY="api.key", TOKEN="token")
    assert "is not the key of the certificate" in other[0]
    assert "is empty; write the token into it" in "".join(other)
    junk = tls_lines(folder, CERT="junk.pem", CA="junk.pem")
    assert "8:" not in junk[0].partition(" ")[0]
    assert any("holds no PEM certificate" in line for line in junk)
    assert any("cannot be read" in line for line in tls_lines(folder, CA="."))


def test_the_warning_for_a_problem_of_a_certificate_shows_its_position_in_the_file(folder: Path) -> None:
    (folder / "token").write_text("secret\n")
    old, site, ca = issued("old.test", expired=True), issued("site.test"), authority()
    (folder / "chain.pem").write_bytes(ca.cert + site.cert)
    lines = tls_lines(folder, CERT="chain.pem", KEY=str(site.key_path), CA=str(old.cert_path))
    assert lines[0] == (
        f"7:17: listeners.web.tls.certificates[0].cert: warning: {folder}/chain.pem has its certificates in the wrong "
        "order; write first that of its key, then its issuers: site.test, test authority"
    )
    assert lines[1].startswith("9:18: listeners.web.tls.client_ca: warning: ")
    assert lines[1].endswith("the certificate of old.test expired on 2020-01-02; renew it")
    assert "old.test admits no clients" in lines[2]
    assert [line.partition(":")[0] for line in lines] == ["7", "9", "9", "14", "15", " good, 5 warnings"]


def test_an_encrypted_key_is_reported_as_encrypted(folder: Path) -> None:
    (folder / "token").write_text("secret\n")
    openssl("pkey", "-aes128", "-passout", "pass:x", "-in", folder / "site.key", "-out", folder / "locked.key")
    assert "is encrypted" in tls_lines(folder, KEY="locked.key")[0]


def test_the_schema_command_prints_a_json_schema() -> None:
    run = balancer("schema")
    assert run.returncode == 0
    made = json.loads(run.stdout)
    assert "listeners" in made["properties"]
    assert "description" in made["properties"]["workers"]


def test_an_unknown_value_in_a_header_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "f.yaml"
    file.write_text(GOOD.replace("pools:", "hosts: {a: {headers: {response: {set: {X-A: '{cleint}'}}}}}\npools:", 1))
    run = balancer("check", file)
    assert run.returncode == 1
    assert "did you mean {client}?" in run.stdout
    assert "warning: {cleint}" not in run.stdout
