"""`balancer import` reads each file that an include matches, or names it and fails."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main

_NGINX = "server {{ listen 80; server_name {0}.example; location / {{ proxy_pass http://{0}:1; }} }}"
_TRAEFIK = """http:
  routers: {{{0}: {{rule: "Host(`{0}.example`)", service: {0}}}}}
  services: {{{0}: {{loadBalancer: {{servers: [{{url: "http://{0}:1"}}]}}}}}}
"""
PRODUCTS = {
    "nginx.conf": ("events {{}} http {{ include sites/*; include {}/*.yml; }}", _NGINX),
    "Caddyfile": ("import sites/*\nimport {}/*.yml\n", "http://{0}.example {{\n\treverse_proxy {0}:1\n}}\n"),
    "traefik.yml": ("providers: {{file: {{directory: sites, filename: {}/shop.yml}}}}", _TRAEFIK),
}
each_product = pytest.mark.parametrize("name", PRODUCTS)


class Site:
    """The main file includes `sites`, which has a blog, and the directory `outside`, which is empty."""

    def __init__(self, folder: Path, name: str) -> None:
        self.main, self.sites, self.outside = folder / "etc" / name, folder / "etc/sites", folder / "outside"
        self.sites.mkdir(parents=True)
        self.outside.mkdir()
        text, self._site = PRODUCTS[name]
        self.main.write_text(text.format(self.outside))
        self.write(self.sites / "blog.yml")

    def write(self, path: Path) -> Path:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(self._site.format(path.stem.strip(".")))
        return path

    def run(self, *options: str) -> Result:
        return CliRunner().invoke(main, ["import", str(self.main), *options])


@each_product
def test_a_link_to_another_directory_is_followed(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    (site.sites / "shop.yml").symlink_to(site.write(tmp_path / "app/shop.conf"))
    (site.sites / "disabled.yml").symlink_to(os.devnull)
    done = site.run()
    assert (done.exit_code, "blog:1" in done.stdout, "shop:1" in done.stdout) == (0, True, True), done.stderr


@each_product
def test_a_linked_directory_is_followed(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    site.sites.symlink_to(site.sites.rename(tmp_path / "moved"))
    assert "blog:1" in site.run().stdout


@each_product
def test_a_file_outside_is_named_with_the_option_that_reads_it(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    shop = site.write(site.outside / "shop.yml")
    refused = site.run()
    assert (refused.exit_code != 0, refused.stdout) == (True, "")
    assert f"{shop} is outside of {site.main.parent}; to read it, add --allow-dir {site.outside}" in refused.stderr
    allowed = site.run("--allow-dir", str(site.outside))
    assert (allowed.exit_code, "shop:1" in allowed.stdout) == (0, True), allowed.stderr


@each_product
@pytest.mark.parametrize("kind", ["dangling link", "pipe", "no configuration"])
def test_a_file_that_cannot_be_read_is_named(tmp_path: Path, name: str, kind: str) -> None:
    site = Site(tmp_path, name)
    shop = site.sites / "shop.yml"
    if kind == "pipe":
        os.mkfifo(shop)
    elif kind == "dangling link":
        shop.symlink_to(tmp_path / "gone")
    else:
        shop.write_text("http: {{ .Template }}\n")
    done = site.run()
    assert (done.exit_code != 0, done.stdout, "sites/shop.yml" in done.stderr) == (True, "", True), done.stderr


def test_allow_open_writes_the_rest(tmp_path: Path) -> None:
    site = Site(tmp_path, "nginx.conf")
    site.write(site.outside / "shop.yml")
    done = site.run("--allow-open")
    assert (done.exit_code, "blog:1" in done.stdout, "shop.yml" in done.stderr) == (0, True, True)


def test_only_a_copy_with_the_same_name_replaces_a_file_outside(tmp_path: Path) -> None:
    site = Site(tmp_path, "nginx.conf")
    site.write(site.outside / "shop.yml")
    site.write(site.main.with_name("other.yml"))
    assert site.run().exit_code == 1
    site.write(site.main.with_name("shop.yml"))
    assert "shop:1" in site.run().stdout


def test_links_in_a_copy_of_the_usual_directory_lead_into_the_copy(tmp_path: Path) -> None:
    site = Site(tmp_path, "nginx.conf")
    site.write(site.main.parent / "sites-available/shop")
    (site.sites / "shop").symlink_to("/etc/nginx/sites-available/shop")
    assert "shop:1" in site.run().stdout


def test_dots_do_not_leave_the_directory(tmp_path: Path) -> None:
    site = Site(tmp_path, "nginx.conf")
    site.write(tmp_path / "shop.yml")
    site.main.write_text(PRODUCTS["nginx.conf"][0].format("sites/../.."))
    assert site.run().exit_code == 1


def test_an_import_of_caddy_starts_at_the_importing_file(tmp_path: Path) -> None:
    site = Site(tmp_path, "Caddyfile")
    site.main.write_text("import sites/*.yml")
    (site.sites / "more.yml").write_text("import more/*")
    site.write(site.sites / "more/shop")
    assert "shop:1" in site.run().stdout


@pytest.mark.parametrize("path", ["a/b/c/d/e/shop.yml", "shop.YML", ".shop.yml"])
def test_traefik_reads_its_whole_directory(tmp_path: Path, path: str) -> None:
    site = Site(tmp_path, "traefik.yml")
    site.write(site.sites / path)
    assert "shop:1" in site.run().stdout


@pytest.mark.parametrize("line", ["use_backend %[req.hdr(host),lower,map({})]", "use_backend app if {{ path -f {} }}"])
def test_a_list_of_haproxy_outside_is_named(tmp_path: Path, line: str) -> None:
    file, listed = tmp_path / "etc/haproxy.cfg", tmp_path / "list"
    file.parent.mkdir()
    listed.write_text("shop.example app\n")
    file.write_text(f"frontend web\n mode http\n bind :80\n {line.format(listed)}\nbackend app\n server a app:1\n")
    done = CliRunner().invoke(main, ["import", str(file)])
    assert (done.exit_code != 0, f"--allow-dir {tmp_path}\n" in done.stderr) == (True, True), done.stderr


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("haproxy.cfg", "listen web\n mode http\n bind :80\n retry-on all-retryable-errors\n server a app:1\n"),
        ("Caddyfile", ":80 {\n reverse_proxy a:1 b:1 {\n lb_retries 2\n lb_retry_match {\n method POST\n }\n }\n}\n"),
    ],
)
def test_changed_retries_of_post_are_shown_without_verbose(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    assert "retry_non_idempotent" in CliRunner().invoke(main, ["import", str(tmp_path / name)]).stderr


@each_product
def test_brackets_in_the_name_of_the_directory_are_no_pattern(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    site.main = site.main.parent.rename(tmp_path / "etc [old]") / name
    assert "blog:1" in site.run().stdout


@each_product
def test_a_dangling_link_to_a_directory_is_named(tmp_path: Path, name: str) -> None:
    site = Site(tmp_path, name)
    site.sites.rename(tmp_path / "moved")
    site.sites.symlink_to(tmp_path / "gone")
    done = site.run()
    assert (done.exit_code != 0, "sites is a link to" in done.stderr) == (True, True), done.stderr


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("nginx.conf", "events {} http { include sites/*.yml; include sites/*/*/shop.yml; }"),
        ("nginx.conf", "events {} http { include sites/*.yml; include sites/closed/inner/*; }"),
        ("Caddyfile", "import sites/*.yml\nimport sites/*/inner/shop.yml\n"),
        ("traefik.yml", "providers: {file: {directory: sites}}"),
    ],
)
def test_a_closed_directory_on_the_way_is_named(tmp_path: Path, name: str, text: str) -> None:
    site = Site(tmp_path, name)
    site.main.write_text(text)
    closed = site.sites / "closed"
    site.write(closed / "inner/shop.yml")
    like_others = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    command = [*like_others, sys.executable, "-m", "balancer", "import", str(site.main)]
    closed.chmod(0)
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    finally:
        closed.chmod(0o700)
    assert (done.returncode, f"{closed} cannot be read" in done.stderr) == (1, True), done.stderr
