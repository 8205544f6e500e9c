"""Starts the programs with real servers and clients of gRPC."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent
GRPCIO = (sys.executable, "-P", str(FOLDER / "grpcio_peer.py"))


def grpc_js(folder: Path) -> tuple[str, ...]:
    """Install @grpc/grpc-js in `folder`, and return the command of its program."""
    install = ["npm", "install", "--prefix", str(folder), "--no-audit", "--no-fund", "--ignore-scripts"]
    subprocess.run([*install, "@grpc/grpc-js@1"], check=True, capture_output=True, timeout=200)
    return "env", f"NODE_PATH={folder / 'node_modules'}", "node", str(FOLDER / "grpc_js_peer.js")


@contextmanager
def started(program: Sequence[str], function: str, **arguments: object) -> Iterator[subprocess.Popen[str]]:
    command = [*program, function, json.dumps(arguments)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def printed(process: subprocess.Popen[str]) -> Any:
    """Wait for the line of a program."""
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line, f"the program ended with {process.wait()}"
    return json.loads(line)
