"""Each release file can be installed on a new system as docs/how-to/operations.md describes it, and then serves
requests and locks.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import IO

import pytest
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from balancer.version import version
from tests.integration.tls.test_tls import server_side
from tests.support.clients.http3_client import Http3Client
from tests.support.clients.steady_load import SteadyLoad
from tests.support.clients.visitors import MBIT, VERSIONS, Visitor, visit
from tests.support.cluster.three_balancers import configuration
from tests.support.daemons.bare_system import BareSystem, network_of
from tests.support.daemons.daemon import STOP_SECONDS
from tests.support.daemons.queries import get
from tests.support.daemons.scripted import Origin
from tests.support.daemons.usual_site import SHOP, SOURCES, usual_site
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports
from tests.support.real_parts import podman

pytestmark = [
    pytest.mark.full,
    pytest.mark.timeout(1800),
    pytest.mark.real_part("debootstrap", "dh", "ip", "micromamba", "nsenter", "podman", "runc", "systemctl", "unshare"),
]

PROJECT = Path(__file__).resolve().parents[3]
RELEASE = PROJECT / ".ci" / "release"
CONSTRAINTS = RELEASE.with_name("constraints.txt")
MINOR = f"3.{sys.version_info.minor}"
PYTHON = f"/opt/python{MINOR}"
SUITES = ["bookworm", "trixie"]
# These have the same names in Debian 12 and 13 and Ubuntu 24.04, unlike libssl3 and others that got the suffix t64.
PORTABLE = {"adduser", "ca-certificates", "libc6", "libgcc-s1", "libnghttp2-14", "libstdc++6"}
CONFIGURATION = """
admin: {bind: "127.0.0.1:0"}
shutdown_delay: 10ms
listeners: {web: {bind: "127.0.0.1:0"}}
routes: [{name: all, respond: {body: "hello"}}]
"""
WITH_HTTP3 = "tls: {certificates: [{cert: site.pem, key: site.key}]}, http3: on"
MEMBER = """
coordination:
  embedded: {name: n1, members: {n1: "127.0.0.1:7001"}, data_dir: /var/lib/balancer}
"""
LOCK_SCRIPT = "balancer cluster status --wait=60 >&2 && balancer cluster lock deploy -- echo held"
TAKE_LOCK = """
import importlib.metadata, sys
from balancer_client import blocking
with blocking.Coordination(sys.argv[1]) as client, client.lock("deploy"):
    print(importlib.metadata.version("balancer-client"))
"""
BACKPORTS = """
if grep -qx VERSION_CODENAME=bookworm /etc/os-release; then
    echo 'deb http://deb.debian.org/debian bookworm-backports main' >>/etc/apt/sources.list
    apt-get update
fi
"""


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    """A folder for all files of these tests. It is removed at the end, because pytest would keep it."""
    path = Path(tempfile.mkdtemp(prefix="release-"))
    yield path
    shutil.rmtree(path)


@pytest.fixture(scope="module")
def distributions(folder: Path) -> Path:
    """The folder with the checked files for pip. `BALANCER_RELEASE` can name one with earlier builds."""
    path = Path(os.environ.get("BALANCER_RELEASE") or folder / "files")
    packaged = Path(sys.prefix, "release")  # by `.ci/run package`; only files of this version are used again
    if packaged.is_dir() and not path.exists():
        shutil.copytree(packaged, path)
    release(str(path), "sdist", "wheel", "client", "check")
    return path


@pytest.fixture(scope="module")
def files(distributions: Path) -> Path:
    """The same folder, with the Debian package."""
    release(str(distributions), "deb")
    return distributions


@pytest.fixture(scope="module")
def bare(folder: Path) -> Callable[[str], BareSystem]:
    """Returns the system without Python of a release of Debian."""
    return cache(lambda suite: BareSystem.new(folder / suite, suite))


@pytest.fixture(scope="module")
def with_python(folder: Path, bare: Callable[[str], BareSystem]) -> BareSystem:
    """A system with the Python that the manual recommends, on which users can install a wheel."""
    system = bare(SUITES[0]).another(folder / "python")
    create = ["micromamba", "create", "-q", "-y", "--always-copy", "--override-channels", "-c", "conda-forge"]
    place = ["-p", system.path(PYTHON), "--relocate-prefix", PYTHON]
    subprocess.run([*create, *place, f"python={MINOR}"], check=True, timeout=600)
    system.run(f"ln -s {PYTHON}/bin/python3 /usr/local/bin; apt-get install -y --no-install-recommends libnghttp2-14")
    return system


def release(*arguments: str, **environ: str) -> None:
    """Build release files. An existing wheel is used again."""
    command = [str(RELEASE), "--no-profile", "--python", sys.executable, *arguments]
    done = subprocess.run(command, env=os.environ | environ, capture_output=True, text=True, timeout=1500, check=False)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]


def only(path: Path, pattern: str) -> Path:
    """The newest file of this kind. The folder can have files of earlier commits."""
    return max(path.glob(pattern), key=lambda file: file.stat().st_mtime)


def write_certificate(folder: Path) -> None:
    pair = issued("localhost")
    shutil.copyfile(pair.cert_path, folder / "site.pem")
    shutil.copyfile(pair.key_path, folder / "site.key")


def over_http3(port: int) -> tuple[int, bytes]:
    with Http3Client(port) as client:
        response = client.request()
    return response.status, bytes(response.body)


def answer(command: list[str], **environ: str) -> tuple[int, bytes]:
    """Start a balancer with this command, and return its answer to a request. With TLS, that uses HTTP/3."""
    environment = os.environ | environ
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            address = next((line.split()[-1] for line in process.stdout if line.startswith("listening web ")), None)
            assert address is not None, "it ended"
            host, port = address.partition("://")[2].rstrip("/").split(":")
            return over_http3(int(port)) if address.startswith("https") else get((host, int(port)), "/")
        finally:
            process.terminate()
            process.communicate(timeout=STOP_SECONDS)


def test_the_debian_package_needs_nothing_of_the_machine_that_built_it(files: Path, tmp_path: Path) -> None:
    package = only(files, "*.deb")
    depends = subprocess.check_output(["dpkg-deb", "--field", package, "Depends"], text=True)
    assert {each.split()[0] for each in depends.split(",")} <= PORTABLE
    root = tmp_path / "root"
    subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
    libraries = subprocess.check_output(["readelf", "--dynamic", *root.rglob("*.so")], text=True)
    assert re.findall(r"Library r(?:un)?path: \[(?:.*:)?(/.*)\]", libraries) == []
    of_build = ["grep", "-rlE", "balancer-(python|release)-", root]
    assert subprocess.run(of_build, capture_output=True, text=True, check=False).stdout == ""
    licensed = re.findall(r"^(\S+) \S+: .*\n=+$", (root / "usr/share/doc/balancer/copyright").read_text(), re.M)
    assert {"python", "openssl", "uvloop"} <= set(licensed)
    shutil.rmtree(root)


@pytest.mark.parametrize("suite", SUITES)
def test_the_debian_package_starts_a_service_that_loses_no_request_in_an_upgrade(
    folder: Path, files: Path, bare: Callable[[str], BareSystem], suite: str
) -> None:
    system = bare(suite).another(folder / f"service-{suite}")
    system.run("apt-get install -y --no-install-recommends systemd")
    package = only(files, "*.deb")
    with system.boot() as systemd:

        def shell(script: str) -> str:
            return systemd.shell(f"export DEBIAN_FRONTEND=noninteractive\n{script}", Path("/"), "/usr/sbin:/usr/bin")

        shell(f"apt-get install -y {package}")
        assert "(compiled" in shell("balancer --version")
        assert shell("find /usr/bin -name 'python*'") == ""
        python = shell("/usr/lib/balancer/bin/python3 --version").split()[-1]
        needs = shell("grep -m1 ^Requires-Python: /usr/lib/balancer/lib/*/site-packages/*/METADATA").splitlines()
        assert [line for line in needs if python not in SpecifierSet(line.rpartition(":")[2])] == []
        bundled = re.findall(r"(\S+)-(\S+)\.dist-info", shell("ls /usr/lib/balancer/lib/*/site-packages"))
        pins = {f"{canonicalize_name(name)}=={number}" for name, number in bundled if name != "balancer"}
        assert pins
        assert pins <= set(CONSTRAINTS.read_text().splitlines())
        shell("systemctl is-enabled balancer")
        with network_of(systemd.process):
            assert get(("127.0.0.1", 8080), "/")[1].startswith(b"The balancer works.")
            with SteadyLoad(("127.0.0.1", 8080), clients=4) as load:
                load.go_on(20)
                shell("systemctl reload balancer")
                assert "serves now" in shell(f"apt-get install -y --reinstall {package}")
                load.go_on(20)
            assert load.failures == []
            shell("apt-get purge -y balancer")
            with pytest.raises(ConnectionRefusedError):
                get(("127.0.0.1", 8080), "/")
        left = shell(
            "find /etc /run /usr /var -name '*balancer*' ! -path '/var/*/apt/*'; getent passwd balancer || true"
        )
        assert left == ""


@pytest.mark.parametrize("suite", SUITES)
def test_the_service_of_the_debian_package_serves_http3_and_locks(
    folder: Path, files: Path, bare: Callable[[str], BareSystem], suite: str
) -> None:
    """The recommended packages suffice, and the restrictions of the unit allow both."""
    system = bare(suite).another(folder / f"http3-{suite}")
    system.run(f"{BACKPORTS}apt-get install -y --no-install-recommends systemd")
    file = system.path("/root/site/balancer.yaml")
    file.write_text(
        f"user: balancer\nworkers: 2\nlisteners: {{web: {{bind: '127.0.0.1:443', {WITH_HTTP3}}}}}\n"
        "routes: [{name: all, respond: {body: hello}}]\n" + MEMBER
    )
    write_certificate(file.parent)
    installation = f"apt-get install -y {only(files, '*.deb')}; cp /root/site/* /etc/balancer"
    with system.boot() as systemd:
        systemd.shell(f"DEBIAN_FRONTEND=noninteractive {installation}", Path("/"), "/usr/sbin:/usr/bin")
        for action in ("restart", "reload", "restart"):  # the second restart gets the UDP sockets from systemd
            systemd.shell(f"systemctl {action} balancer", Path("/"), "/usr/bin")
            with network_of(systemd.process):
                assert over_http3(443) == (200, b"hello")
                assert systemd.shell(LOCK_SCRIPT, Path("/"), "/usr/bin").split()[-1] == "held"


@pytest.mark.parametrize("suite", SUITES)
def test_the_python_of_the_debian_package_trusts_the_cas_of_the_system(
    folder: Path, files: Path, bare: Callable[[str], BareSystem], suite: str
) -> None:
    system = bare(suite).another(folder / f"cas-{suite}")
    shutil.copy(only(files, "*.deb"), system.path("/root/balancer.deb"))
    system.run("apt-get install -y --no-install-recommends /root/balancer.deb")
    with closing(Origin(tls=server_side("127.0.0.1"))) as origin:
        system.path("/etc/balancer/site.yaml").write_text(
            "user: balancer\nadmin: {bind: '127.0.0.1:0'}\nshutdown_delay: 10ms\n"
            "listeners: {web: {bind: '127.0.0.1:0', pool: app}}\n"
            f"pools: {{app: {{backends: ['127.0.0.1:{origin.port}'], tls: {{}}}}}}\n"
        )
        daemon = system.command("balancer", "run", "/etc/balancer/site.yaml")
        assert answer(daemon)[0] == 502
        shutil.copy(authority().cert_path, system.path("/usr/local/share/ca-certificates/company.crt"))
        system.run("update-ca-certificates")
        assert answer(daemon)[0] == 200
        # As a user's function does it, and with the socket layer, which must find the package's OpenSSL.
        system.path("/root/function.py").write_text(
            "import urllib.request\nfrom balancer.transport.sockets.layer.extension import TLS_MISSING\n"
            f"print(urllib.request.urlopen('https://127.0.0.1:{origin.port}/').status, repr(TLS_MISSING))"
        )
        assert system.run("/usr/lib/balancer/bin/python3 /root/function.py").endswith("200 ''\n")


def install(system: BareSystem, file: Path, packages: Path, **environ: str) -> str:
    """Run the commands of the documentation for a file. `packages` takes the place of the package index."""
    shutil.copytree(packages, system.path("/packages"))
    shutil.copy(file, system.path(f"/root/{file.name}"))
    system.path("/root/balancer.yaml").write_text(CONFIGURATION)
    script = (
        f"cd /root; {PYTHON}/bin/python3 -m venv --clear /opt/balancer; /opt/balancer/bin/pip install ./{file.name}"
    )
    system.run(script, PIP_NO_INDEX="1", PIP_FIND_LINKS="/packages", **environ)
    assert answer(system.command("/opt/balancer/bin/balancer", "run", "/root/balancer.yaml")) == (200, b"hello")
    return system.run("/opt/balancer/bin/balancer --version")


@pytest.fixture(scope="module")
def packages(folder: Path, files: Path, with_python: BareSystem) -> Path:
    """The packages that an installation with the system's Python downloads from the index."""
    path = folder / "packages"
    python = with_python.run(f"{PYTHON}/bin/python3 --version").split()[-1]
    for_system = ["--python-version", python, "--only-binary", ":all:"]
    pip = [sys.executable, "-m", "pip", "download", "-q", "-c", str(CONSTRAINTS), *for_system, "--dest", str(path)]
    subprocess.run([*pip, str(only(files, "balancer-*.whl")), "setuptools", "msgspec", "mypy"], check=True, timeout=600)
    for wheel in path.glob("balancer-*"):
        wheel.unlink()
    return path


def test_the_wheel_serves_with_a_compiled_data_path(
    folder: Path, files: Path, packages: Path, with_python: BareSystem
) -> None:
    assert "(compiled" in install(with_python.another(folder / "wheel"), only(files, "balancer-*.whl"), packages)


def test_the_sources_can_be_installed_on_a_system_with_a_compiler(
    folder: Path, files: Path, packages: Path, with_python: BareSystem
) -> None:
    """The test does not compile the sources again, because the wheel is built from them."""
    system = with_python.another(folder / "sources")
    system.run("apt-get install -y --no-install-recommends gcc libc6-dev")
    assert "(interpreted" in install(system, only(files, "balancer-*.tar.gz"), packages, BALANCER_COMPILE="no")


def run_in(environment: Path, program: str, *words: str | Path) -> str:
    """Run a program of a virtual environment, which does not see the checkout. Returns what it prints."""
    environ = os.environ | {"PYTHONPATH": ""}
    command = [environment / "bin" / program, *words]
    return subprocess.check_output(command, cwd=environment, env=environ, text=True, timeout=120).strip()


def pip_install(environment: Path, name: str, requirement: str | Path) -> None:
    """Replace the distribution `name`. Its dependencies stay, and only the wheel has a compiled data path."""
    pins = CONSTRAINTS.as_uri()
    environ = os.environ | {"PYTHONPATH": "", "BALANCER_COMPILE": "no"}
    environ |= {"PIP_CONSTRAINT": pins, "PIP_BUILD_CONSTRAINT": pins}
    pip = [sys.executable, "-m", "pip", "-q", "--python", environment / "bin" / "python"]
    if environment.exists():
        subprocess.run([*pip, "uninstall", "-y", name], env=environ, check=True)
    else:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    # pip would keep the interpreted wheel for later installations of this archive.
    subprocess.run([*pip, "install", "--no-compile", "--no-cache-dir", requirement], env=environ, check=True)


@pytest.mark.parametrize("kind", ["wheel", "sdist", "git"])
def test_both_distributions_serve_the_usual_site_and_take_a_lock(
    folder: Path, distributions: Path, tmp_path: Path, kind: str
) -> None:
    server, client = folder / "server", folder / "client"
    if kind == "git":
        assert not version().endswith(".changed"), "a git URL has only what is committed"
        pip_install(server, "balancer", f"git+{PROJECT.as_uri()}")
        pip_install(client, "balancer-client", f"git+{PROJECT.as_uri()}#subdirectory=.ci/client")
    else:
        ending = ".tar.gz" if kind == "sdist" else "-*.whl"
        pip_install(server, "balancer", only(distributions, f"balancer-{version()}{ending}"))
        pip_install(client, "balancer-client", only(distributions, f"balancer_client-{version()}{ending}"))
    assert run_in(server, "balancer", "--version").split()[2] == version()

    peer, port = free_ports(2)
    member = configuration("n1", {"n1": peer}, port, tmp_path / "data")["coordination"]
    endpoints = f"--endpoints=127.0.0.1:{port}"
    with usual_site(lambda file: file.update(coordination=member), installed=server / "bin" / "balancer") as site:
        photos = site.publish_photos("album", [1_000, 200_000])
        pages = {f"/{source}/{name}": content for source in SOURCES for name, content in photos.items()}
        assert not visit(site.port, SHOP, [Visitor(protocol, 100 * MBIT, pages) for protocol in VERSIONS])
        run_in(server, "balancer", "cluster", "status", endpoints, "--wait=60")
        assert run_in(server, "balancer", "cluster", "lock", endpoints, "deploy", "--", "echo", "held") == "held"
        assert run_in(client, "python", "-c", TAKE_LOCK, f"127.0.0.1:{port}") == version()
        assert "Traceback" not in site.daemon.stderr


def test_the_image_serves_requests_and_locks_without_root(files: Path, with_python: BareSystem) -> None:
    folder = Path(tempfile.mkdtemp(prefix="pod"))  # Podman refuses long paths
    environ = podman.settings(folder)

    def run(*words: str, stdin: IO[bytes] | None = None) -> str:
        command = ["podman", *words]
        done = subprocess.run(command, env=os.environ | environ, stdin=stdin, capture_output=True, timeout=600)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode()

    try:
        with subprocess.Popen(
            with_python.command("tar", "--one-file-system", "-c", "/"), stdout=subprocess.PIPE
        ) as tar:
            run("import", "-", "base:1", stdin=tar.stdout)
        release("--base", "localhost/base:1", str(files), "image", **environ)
        archive = only(files, "*-image.tar")
        image = run("load", "--quiet", "--input", str(archive)).split()[-1]
        archive.unlink()  # it contains the system of this test
        assert "(compiled" in run("run", "--rm", "--no-healthcheck", image, "--version")
        storage = ("--entrypoint", "test", image, "-w", "/var/lib/balancer-certificates")
        run("run", "--rm", "--no-healthcheck", "--volume", "certificates:/var/lib/balancer-certificates", *storage)
        (folder / "etc").mkdir()
        (folder / "etc" / "balancer.yaml").write_text(CONFIGURATION)
        volume = f"{folder}/etc:/etc/balancer:ro"
        options = ["--rm", "--no-healthcheck", "--network", "host", "--volume", volume]  # systemd would run the checks
        served = answer(["podman", "run", *options, image], **environ)
        assert served == (200, b"hello")
        write_certificate(folder / "etc")
        (folder / "etc" / "balancer.yaml").write_text(CONFIGURATION.replace("{web: {", f"{{web: {{{WITH_HTTP3}, "))
        assert answer(["podman", "run", *options, image], **environ) == (200, b"hello")
        assert "8443/udp" in run("inspect", "--format", "{{.Config.ExposedPorts}}", image)
        (folder / "etc" / "balancer.yaml").write_text(CONFIGURATION + MEMBER)
        volumes = ("--volume", volume, "--volume", "member:/var/lib/balancer")
        run("run", "--detach", "--name", "member", "--no-healthcheck", "--network", "none", *volumes, image)
        assert run("exec", "member", "sh", "-c", LOCK_SCRIPT) == "held\n"
    finally:
        run("rm", "--all", "--force", "--time", "0")
        shutil.rmtree(folder)
