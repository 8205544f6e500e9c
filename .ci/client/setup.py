"""Builds the distribution balancer-client: it copies `balancer.client` to `balancer_client`, and renames the imports.

Invariant: the copy imports no module of `balancer`. The build fails if the client needs one that is not listed here.
"""

import email
import re
import runpy
import shutil
import tempfile
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist
from setuptools.errors import SetupError

HERE = Path(__file__).resolve().parent
METADATA = HERE / "PKG-INFO"  # only an archive of the sources has it
PROJECT = HERE if METADATA.exists() else HERE.parent.parent
CLIENT = PROJECT / "balancer" / "client"

SHARED = {
    "balancer.backoff": "backoff",
    "balancer.cluster.reports": "reports",
    "balancer.cluster.store.errors": "errors",
    "balancer.cluster.store.lock_values": "lock_values",
    "balancer.cluster.store.refusals": "refusals",
    "balancer.cluster.store.requests": "requests",
    "balancer.cluster.store.responses": "responses",
    "balancer.disk.text_encoding": "text_encoding",
    "balancer.credentials.token_prefix": "token_prefix",
    "balancer.transport.api.first_connection": "first_connection",
    "balancer.transport.api.http_client": "http_client",
    "balancer.transport.tls.key_pairs": "key_pairs",
    "balancer.transport.tls.system_cas": "system_cas",
    "balancer.transport.tls.x509": "x509",
}
"""The modules that client and server share, with their names in `balancer_client._shared`."""

SUBSTITUTED = {
    "balancer.errors": "base_error",
    "balancer.transport.tls.memory_file": "memory_file",
}
"""Modules that suit only the daemon. The client gets the file of this name in substitutes/ instead."""

_IMPORT = re.compile(r"^( *(?:from|import) )(balancer\b[\w.]*)", re.MULTILINE)


def version() -> str:
    if METADATA.exists():
        return email.message_from_bytes(METADATA.read_bytes())["Version"]
    return runpy.run_path(str(PROJECT / "balancer" / "version.py"))["version"]()


def sources() -> dict[Path, Path]:
    """Return the source of each file of the package."""
    files = {source.relative_to(CLIENT): source for source in CLIENT.rglob("*.py")}
    files[Path("functions.py")] = PROJECT / "balancer" / "functions.py"
    for module, name in SHARED.items():
        files[Path("_shared", f"{name}.py")] = PROJECT / f"{module.replace('.', '/')}.py"
    for name in SUBSTITUTED.values():
        files[Path("_shared", f"{name}.py")] = HERE / "substitutes" / f"{name}.py"
    return files


def renamed_import(statement: re.Match[str]) -> str:
    keyword, module = statement.groups()
    if f"{module}.".startswith("balancer.client."):
        return keyword + module.replace(".", "_", 1)
    name = (SHARED | SUBSTITUTED).get(module)
    if name is None:
        raise SetupError(f"the client must not import {module}, which belongs to the daemon")
    return f"{keyword}balancer_client._shared.{name}"


class CopyClient(build_py):
    def run(self) -> None:
        if self.editable_mode:
            raise SetupError("balancer-client is a copy, and cannot be editable; install it without -e")
        package = Path(self.build_lib, "balancer_client")
        for name, source in sources().items():
            code = _IMPORT.sub(renamed_import, source.read_text(encoding="utf-8"))
            target = package / name
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text(code, encoding="utf-8")
        (package / "_shared" / "__init__.py").touch()
        (package / "py.typed").touch()
        shutil.copy(PROJECT / "LICENSE", package)


class SourceArchive(sdist):
    """This folder, and the files that the build takes from the rest of the repository."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        modules = [source for source in sources().values() if source.is_relative_to(PROJECT / "balancer")]
        for source in (*modules, PROJECT / "LICENSE"):
            target = base_dir / source.relative_to(PROJECT)
            target.parent.mkdir(parents=True, exist_ok=True)
            target.unlink(missing_ok=True)  # it may be a link to the original
            shutil.copy(source, target)


with tempfile.TemporaryDirectory(prefix="balancer-client-build-") as build_folder:
    setup(
        version=version(),
        packages=["balancer_client"],
        package_dir={"balancer_client": "substitutes"},  # setuptools needs a folder here, but CopyClient decides
        cmdclass={"build_py": CopyClient, "sdist": SourceArchive},
        options={"build": {"build_base": build_folder}},
    )
