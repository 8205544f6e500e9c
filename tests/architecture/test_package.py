"""Checks the files of an installation that are not modules, and its dependencies."""

import json
import re
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from balancer.protocols.http2 import session
from tests.support.daemons.scripted import Origin


def test_type_checkers_see_the_types_of_an_installed_package(project: Path) -> None:
    """Without the marker py.typed, `mypy --strict` refuses every import of the coordination client."""
    settings = tomllib.loads((project / "pyproject.toml").read_text(encoding="utf-8"))
    data = settings["tool"]["setuptools"]["package-data"]["balancer"]
    found = {path.name for pattern in data for path in (project / "balancer").glob(pattern)}
    assert {"py.typed", "_plain_heads.pyi"} <= found


@pytest.fixture(scope="module")
def built(project: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the files of an installation, apart from its extensions."""
    pytest.importorskip("setuptools")
    folder = tmp_path_factory.mktemp("built")
    build = [sys.executable, "setup.py", "-q", "build_py", "--build-lib", str(folder)]
    subprocess.run(build, cwd=project, check=True, timeout=60, capture_output=True)
    return folder


@pytest.mark.ci
def test_the_examples_are_installed(project: Path, built: Path) -> None:
    """`balancer example` prints them."""
    sources = sorted([*(project / "config").rglob("*.yaml"), *(project / "config").rglob("*.json")])
    installed = sorted((built / "balancer" / "examples").rglob("*.*"))
    assert len(sources) > 5
    assert [file.read_bytes() for file in installed] == [file.read_bytes() for file in sources]


@pytest.mark.ci
def test_the_files_of_the_dashboard_are_installed(project: Path, built: Path) -> None:
    sources, installed = (
        {file.name for file in (root / "balancer" / "admin" / "dashboard").glob("*.*")} for root in (project, built)
    )
    assert {"index.html", "main.js", "page.css", "icon.svg"} <= installed == sources


@pytest.mark.ci
def test_the_library_for_http_2_is_installed_with_its_licence(project: Path, built: Path) -> None:
    """Systems without libnghttp2 use this copy."""
    folder = built / "balancer" / "protocols" / "http2"
    assert "Permission is hereby granted" in (folder / "libnghttp2.LICENCE").read_text()
    code = f"from balancer.protocols.http2 import _session; print(_session.load({str(folder / 'libnghttp2.so.14')!r}))"
    done = subprocess.run([sys.executable, "-c", code], cwd=project, check=True, capture_output=True, text=True)
    assert done.stdout == f"{session.VERSION}\n"


@pytest.mark.ci
def test_an_archive_of_the_sources_has_all_files_for_the_compiler(project: Path, tmp_path: Path) -> None:
    """Extensions are optional. If a file is missing, an installation leaves them out and reports no error."""
    pytest.importorskip("setuptools")
    listed = [sys.executable, "setup.py", "-q", "egg_info", "--egg-base", str(tmp_path)]
    subprocess.run(listed, cwd=project, check=True, timeout=60, capture_output=True)
    sources = (tmp_path / "balancer.egg-info" / "SOURCES.txt").read_text().splitlines()
    needed = {str(path.relative_to(project)) for path in (project / "balancer").rglob("*.[ch]")}
    assert needed <= set(sources)


def test_a_usual_installation_has_each_package_that_a_module_imports(project: Path) -> None:
    """The tests run with the extra `dev`. Its packages could hide that a dependency is missing."""
    required = tomllib.loads((project / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]
    installed: set[str] = set()
    while required:
        requirement = Requirement(required.pop())
        name = canonicalize_name(requirement.name)
        if name not in installed and (requirement.marker is None or requirement.marker.evaluate({"extra": ""})):
            installed.add(name)
            required += metadata.requires(name) or []
    code = "\n".join(path.read_text(encoding="utf-8") for path in (project / "balancer").rglob("*.py"))
    code = code.replace("if TYPE_CHECKING:\n    from mypy_extensions ", "")  # only the compiler reads this
    words = set(re.findall(r'^ *(?:from|import) (\w+)|import_module\("(\w+)"', code, re.M))
    packages = metadata.packages_distributions()
    imported = {word for pair in words for word in pair if word in packages} - {"balancer"}
    assert {"acme", "brotli", "crossplane", "yaml"} <= imported
    assert [one for one in sorted(imported) if installed.isdisjoint(map(canonicalize_name, packages[one]))] == []


def test_no_text_recommends_installing_the_balancer_from_a_package_index(project: Path, tmp_path: Path) -> None:
    """The balancer is on no package index. Such a command would fail, or install the package of another project."""
    command = re.compile(
        r"""\b(?:pip|pipx|uv|poetry)\b[^\n`]* (?:install|add)\b[^\n`]*[ '"]balancer(?![\w./*-])[^\n`]*"""
    )
    listing = ["git", "ls-files", "-z"]
    if not (project / ".git").exists():  # an unpacked archive; an empty repository still applies .gitignore
        subprocess.run(["git", "init", "-q", tmp_path], check=True)
        listing = ["git", f"--git-dir={tmp_path}/.git", "ls-files", "-z", "--others", "--exclude-standard"]
    listed = subprocess.run(listing, cwd=project, capture_output=True, text=True, check=True).stdout
    names = [name for name in listed.split("\0") if name and not name.startswith("tests/released/")]
    files = [path for path in map(project.joinpath, names) if path.is_file()]
    lines = (line for path in files for line in path.read_text(encoding="utf-8", errors="replace").split("\n"))
    found = [each for line in lines if " install" in line or " add" in line for each in command.findall(line)]
    assert [line for line in found if "--no-index" not in line] == []


def test_the_compose_example_names_a_file_to_build_from(project: Path) -> None:
    """Compose looks only for `Dockerfile` by itself."""
    folder = project / "config" / "compose"
    build = yaml.safe_load((folder / "compose.yaml").read_text())["services"]["balancer"]["build"]
    assert (folder / build["context"] / build["dockerfile"]).is_file()


@pytest.mark.ci
def test_the_health_check_of_the_image_uses_no_proxy(project: Path) -> None:
    command = json.loads(re.search(r'CMD (\["python3".*)', (project / "Containerfile").read_text())[1])
    with Origin() as admin, Origin() as proxy:
        code = command[2].replace(":9901", f":{admin.port}")
        subprocess.run([sys.executable, "-c", code], env={"http_proxy": f"http://127.0.0.1:{proxy.port}"}, check=True)
        assert (len(admin.requests), len(proxy.requests)) == (1, 0)
