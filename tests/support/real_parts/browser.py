"""A real browser, which loads a page without a window."""

import os
import subprocess
from pathlib import Path

_OPTIONS = (
    *("--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--ignore-certificate-errors"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",  # it can reach nothing but this machine
)


def command(url: str, profile: Path) -> list[str]:
    """The command that loads a page and then prints it. `profile` is a new folder."""
    options = [*_OPTIONS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
    return ["chromium", *options, "--dump-dom", url]


def title_of(url: str, profile: Path) -> str:
    """The title of a page after it has loaded, when its scripts have set it."""
    for _ in range(5):
        done = subprocess.run(command(url, profile), capture_output=True, text=True, timeout=100)
        if "ERR_NETWORK_CHANGED" not in done.stderr:  # another test has added or removed an interface
            break
    assert "<title>" in done.stdout, (done.stdout, done.stderr)
    return done.stdout.partition("<title>")[2].partition("</title>")[0]
