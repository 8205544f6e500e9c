"""The files that a configuration names are checked before it is used. Each problem is reported with its place."""

from pathlib import Path

import pytest

from balancer.config.load import load
from balancer.daemon.loading.file_checks import check_named_files
from tests.support.network.certificates import issued
from tests.support.running.users import KNOWN_OWNER

HEAD = "listeners: {web: {bind: 127.0.0.1:8080}}\nroutes: [{name: all, respond: {status: 200}}]\n"


def problems(tmp_path: Path, etcd: str) -> list[str]:
    text = f"{HEAD}coordination: {{etcd: {{endpoints: ['https://etcd:2379'], {etcd}}}}}\n"
    loaded = load(text.encode(), "f.yaml", {}, cores=1, base=str(tmp_path))
    return [str(problem) for problem in check_named_files(loaded)]


@pytest.mark.parametrize(
    ("etcd", "words"),
    [
        ("user: lb, password_file: none", "coordination.etcd.password_file: {folder}/none does not exist"),
        (
            "user: lb, password_file: empty",
            "coordination.etcd.password_file: {folder}/empty is empty; write the password",
        ),
        ("tls: {ca: empty}", "coordination.etcd.tls.ca: {folder}/empty "),
        ("tls: {cert: cert, key: none}", "coordination.etcd.tls.key: {folder}/none does not exist"),
    ],
)
def test_the_files_for_an_etcd_are_checked(tmp_path: Path, etcd: str, words: str) -> None:
    (tmp_path / "empty").touch()
    (tmp_path / "cert").write_bytes(issued("lb").cert)
    (problem,) = problems(tmp_path, etcd)
    assert words.format(folder=tmp_path) in problem


@pytest.mark.parametrize(("pool", "warnings"), [("", 1), ("buffer_requests: off, buffer_responses: off", 0)])
def test_an_unusable_directory_for_buffers_is_a_warning(tmp_path: Path, monkeypatch, pool: str, warnings: int) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path / "none"))
    text = f"listeners: {{web: {{bind: 127.0.0.1:80, pool: a}}}}\npools: {{a: {{backends: [10.0.0.1:80], {pool}}}}}"
    found = check_named_files(load(text.encode(), "f.yaml", {}, cores=1, base=str(tmp_path)))
    assert [f"warning: {tmp_path}/none does not exist" in str(each) for each in found] == [True] * warnings


def test_valid_password_and_certificate_files_for_an_etcd_cause_no_problem(tmp_path: Path) -> None:
    pair = issued("lb")
    (tmp_path / "secret").write_text("secret\n")
    tls = f"tls: {{ca: {pair.cert_path}, cert: {pair.cert_path}, key: {pair.key_path}}}"
    assert problems(tmp_path, f"user: lb, password_file: secret, {tls}") == []


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ("none", "routes[1].files: {folder}/none does not exist"),
        ("page", "routes[1].files: {folder}/page is no folder"),
        ("{root: ., fallback_file: /page}", ""),
        ("{root: ., fallback_file: /a%20page}", ""),
        ("{root: ., fallback_file: /b}", "routes[1].files.fallback_file: warning: {folder}/b does not exist"),
    ],
)
def test_folders_of_routes_are_checked(tmp_path: Path, files: str, words: str) -> None:
    (tmp_path / "page").touch()
    (tmp_path / "a page").touch()
    text = (
        "listeners: {web: {bind: 127.0.0.1:8080}}\nroutes:\n"
        f"  - {{name: off, enabled: false, files: none}}\n  - {{name: site, files: {files}}}\n"
    )
    loaded = load(text.encode(), "f.yaml", {}, cores=1, base=str(tmp_path))
    found = "".join(str(problem) for problem in check_named_files(loaded))
    assert words.format(folder=tmp_path) in found
    assert bool(words) == bool(found)


def test_a_problem_has_the_right_path_even_if_the_route_name_is_a_variable(tmp_path: Path) -> None:
    text = (
        "listeners: {web: {bind: 127.0.0.1:8080}}\nroutes:\n"
        "  - {name: '${NAME}', respond: {status: 200}, access_log: none/log, error_pages: none.html}\n"
    )
    loaded = load(text.encode(), "f.yaml", {"NAME": "site"}, base=str(tmp_path))
    found = [str(problem).split(": ")[1] for problem in check_named_files(loaded)]
    assert found == ["routes[0].error_pages", "routes[0].access_log"]


@pytest.mark.parametrize(
    ("respond", "advice"),
    [
        ("{body: errors/sorry.html}", "replace `respond` by files: {root: errors, fallback_file: /sorry.html}"),
        ("{body: sorry.html}", "replace `respond` by files: {root: FOLDER, fallback_file: /sorry.html}"),
        ("{status: 503, body: 'file:///a/b.html'}", "remove `body`, and add error_pages: /a/b.html to the route"),
        ("{status: 503, body: errors/plain}", "add error_pages: errors/plain"),
        ("{body: errors/none}", ""),
        ("{body: example.com}", ""),
        ("{body: 'https://example.com/a.html'}", ""),
        ("{body: 'google-site-verification: google1.html'}", ""),
    ],
)
def test_a_response_body_that_looks_like_a_file_path_causes_a_warning(
    tmp_path: Path, respond: str, advice: str
) -> None:
    (tmp_path / "errors").mkdir()
    (tmp_path / "errors" / "plain").touch()
    text = f"listeners: {{web: {{bind: 127.0.0.1:8080}}}}\nroutes: [{{name: all, respond: {respond}}}]\n"
    found = check_named_files(load(text.encode(), str(tmp_path / "f.yaml"), {}, base=str(tmp_path)))
    assert [problem.warning for problem in found] == [True] * bool(advice)
    assert all(advice in problem.message for problem in found)


@pytest.mark.parametrize(
    ("files", "words"),
    [
        (".", "{folder} contains {folder}/secrets/token, which clients never get"),
        ("secrets", "{folder}/secrets contains {folder}/secrets/token, which clients never get"),
        ("site", "/a/users is not sent: a link leads to {folder}/shared.txt, which is outside"),
        pytest.param("{root: site, links: owner}", "", marks=KNOWN_OWNER),
    ],
)
def test_files_of_a_folder_that_are_never_sent_are_reported(tmp_path: Path, files: str, words: str) -> None:
    for folder in ("secrets", "site/a"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "secrets" / "token").write_text("t")
    (tmp_path / "shared.txt").touch()
    (tmp_path / "site" / "a" / "users").symlink_to(tmp_path / "shared.txt")
    text = f"admin: {{token_file: secrets/token}}\n{HEAD}".replace("respond: {status: 200}", f"files: {files}")
    found = [str(each) for each in check_named_files(load(text.encode(), "f.yaml", {}, base=str(tmp_path)))]
    assert words.format(folder=tmp_path) in "".join(found)
    assert bool(words) == bool(found)


@pytest.mark.parametrize(
    ("keys", "warns"),
    [
        *((f"path_prefix: {prefix}", True) for prefix in ("/static", "/static/", "/static/*")),
        *((f"path_prefix: {prefix}", False) for prefix in ("/", "/a%20b", "/a*", "/.well-known/acme-challenge")),
        ("path_prefix: /static, rewrite: {strip_prefix: /static}", False),
        ("path_prefix: /static, pool: app", False),
    ],
)
def test_a_folder_without_the_prefix_of_its_route_causes_a_warning(tmp_path: Path, keys: str, warns: bool) -> None:
    (tmp_path / "site" / "a b").mkdir(parents=True)
    text = HEAD.replace("respond: {status: 200}", f"files: site, {keys}") + "pools: {app: [a:1]}"
    found = check_named_files(load(text.encode(), "f.yaml", {}, base=str(tmp_path)))
    assert [problem.warning for problem in found] == [True] * warns
    assert all("rewrite: {strip_prefix: /static}" in problem.message for problem in found)
