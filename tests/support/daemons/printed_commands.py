"""Follows a page of the manual as its reader does, in one shell that has a network and processes of its own.

- A block of YAML or Python whose first line is a comment with a file name is saved under this name.
- In a `console` block, `$` begins a command. The lines below it are its output, and `...` stands for any text.
  A command without such lines must succeed, unless it is `wait`, which returns the status of a signal.

A patient reader waits until a program has started, so a command is repeated until its result is right.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PATIENCE = 60.0
_OWN_MACHINE = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
# The commands find daemons through /run, and the pages have fixed ports.
_SET_UP = "mount -t tmpfs -o mode=755 none /run && ip link set lo up"
# The pages are for an ordinary user. This shell is root only to get a network of its own.
_NOTE_FOR_ROOT = re.compile(r"^note: if root starts this file.*\n", re.MULTILINE)


class Shell:
    def __init__(self, process: subprocess.Popen[str], folder: Path) -> None:
        self._process, self.folder = process, folder

    def run(self, command: str) -> tuple[int, str]:
        output = self.folder.parent / "output"
        output.unlink(missing_ok=True)  # programs in the background keep the old file
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(f"{{ {command}\n}} >{output} 2>&1 </dev/null; echo $?", file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline()), _NOTE_FOR_ROOT.sub("", output.read_text())

    def expect(self, command: str, shown: str = "", *, patience: float = PATIENCE) -> None:
        pattern = re.compile(".*".join(map(re.escape, re.split(r"\s*\.\.\.\s*", shown.strip()))), re.DOTALL)
        deadline, pause = time.monotonic() + patience, 0.3
        while True:
            status, output = self.run(command)
            if pattern.fullmatch(output.strip()) if shown else status == 0 or "; wait" in command:
                return
            assert time.monotonic() < deadline, f"$ {command}\nexit status {status}:\n{output}\nshown:\n{shown}"
            time.sleep(pause)
            pause = min(2 * pause, 2.0)  # each try may start Python

    def follow(self, page: Path, *, patience: float = PATIENCE) -> int:
        """Return the number of commands that were run."""
        count = 0
        for language, block in re.findall(r"^```(\w+)\n(.*?)^```", page.read_text(encoding="utf-8"), re.S | re.M):
            if language == "console":
                for command, shown in re.findall(r"^\$ (.+)\n((?:(?!\$ ).*\n)*)", block, re.M):
                    self.expect(command, shown, patience=patience)
                    count += 1
            elif language != "sh":  # these blocks install the balancer
                name = re.match(r"# (\S+)\n", block)
                assert name is not None, f"this block has no file name:\n{block}"
                (self.folder / name[1]).write_text(block, encoding="utf-8")
        return count


@contextmanager
def shell(folder: Path) -> Iterator[Shell]:
    """At the end, the kernel kills all programs that the shell has started."""
    folder.mkdir()
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("BALANCER_", "XDG_"))}
    environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}:/usr/sbin:/sbin"
    environment["STATE_DIRECTORY"] = str(folder.parent / "state")  # the state of another page could refuse a start
    command, pipe = [*_OWN_MACHINE, "bash"], subprocess.PIPE
    with subprocess.Popen(command, cwd=folder, env=environment, stdin=pipe, stdout=pipe, text=True) as process:
        try:
            session = Shell(process, folder)
            assert session.run(_SET_UP) == (0, "")
            yield session
        finally:
            process.kill()
