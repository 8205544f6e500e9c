"""Which balancer is measured: the command that starts it, its version, and how its Python was built."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from loadtest.harness.processes import RunError, environment

CHECKOUT = (sys.executable, "-m", "balancer")
_OPTIONS = ("--enable-shared", "--enable-optimizations", "--with-lto")  # of Python's `configure`, about speed
# Runs in the Python of the balancer, which may be another one than ours.
_FACTS = """
import importlib.metadata, json, ssl, sys, sysconfig
value = lambda name: sysconfig.get_config_var(name) or ""
print(json.dumps({
    "version": " ".join(sys.version.split()), "options": value("CONFIG_ARGS"), "flags": value("PY_CFLAGS"),
    "openssl": ssl.OPENSSL_VERSION,
    "packages": {name: importlib.metadata.version(name) for name in ("uvloop", "httptools", "msgspec")},
}))
"""


@dataclass(frozen=True, slots=True)
class Build:
    """`balancer` is the version that the command prints. `python` names the version, the compiler and its options."""

    balancer: str
    python: str
    openssl: str
    packages: dict[str, str]

    def facts(self) -> dict[str, str]:
        """The values for the JSON file."""
        return {"balancer": self.balancer, "python": self.python, "openssl": self.openssl, **self.packages}


def build_of(command: tuple[str, ...], pid: int) -> Build:
    """Describe the balancer that `command` has started as process `pid`."""
    python = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0].decode()
    facts = json.loads(_output([python, "-c", _FACTS]))
    options = [option for option in _OPTIONS if f"'{option}" in facts["options"]]
    levels = [flag for flag in facts["flags"].split() if flag.startswith("-O")]
    shared = "libpython" in Path(f"/proc/{pid}/maps").read_text(encoding="utf-8")
    return Build(
        _output([*command, "--version"]).strip(),
        f"Python {facts['version']}, configured with {' '.join(options) or 'none of ' + ' '.join(_OPTIONS)}, "
        f"{levels[-1] if levels else 'no optimisation'}, {'libpython is shared' if shared else 'linked statically'}",
        facts["openssl"],
        facts["packages"],
    )


def _output(argv: list[str]) -> str:
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=30, check=True, cwd="/", env=environment())
    except (OSError, subprocess.SubprocessError) as failed:
        raise RunError(f"{shlex.join(argv[:1])} does not describe itself: {failed}") from failed
    return done.stdout


def command_words(text: str) -> tuple[str, ...]:
    """The words of a command line, with the absolute path of its program. Raises click.BadParameter."""
    try:
        words = shlex.split(text)
    except ValueError as why:
        raise click.BadParameter(str(why)) from why
    program = shutil.which(words[0]) if words else None
    if program is None:
        raise click.BadParameter(f"{text!r} is not a program")
    return (os.path.abspath(program), *words[1:])  # a run starts it in another folder


def balancer_option(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--balancer` to a command. The value is the command line as words."""
    return click.option(
        "--balancer",
        metavar="COMMAND",
        callback=lambda _context, _parameter, text: CHECKOUT if text is None else command_words(text),
        help="Measure this balancer, for example the one of another virtual environment: VENV/bin/balancer. Without "
        "this option, the checkout is measured with the Python that runs the load test.",
    )(function)
