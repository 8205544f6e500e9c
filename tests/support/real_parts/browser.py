"""A real browser, which loads a page without a window.

Chromium hears of changed interfaces and addresses through a netlink socket. It then aborts requests with
ERR_NETWORK_CHANGED, also on loopback. Other tests cause such changes, so browser.c refuses the subscription. Chromium
then assumes that it is always online (net/base/address_tracker_linux.cc).

As root, Chromium would also raise the priority of its threads, which on a slow machine starve the daemon under test.
"""

import os
import subprocess
from pathlib import Path

_OPTIONS = (
    *("--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--ignore-certificate-errors"),
    # Without this, it also loads the pages of its address bar, which is over a third of the cost of a start.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
    # It can reach nothing but this machine, which is also the site shop.test.
    "--host-resolver-rules=MAP shop.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)


def command(url: str, profile: Path) -> list[str]:
    """The command that loads a page and then prints it. `profile` is a new folder."""
    options = [*_OPTIONS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
    profile.mkdir(parents=True, exist_ok=True)
    library = profile / "browser.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
    return ["env", f"LD_PRELOAD={library}", "chromium", *options, "--dump-dom", url]


def title_of(url: str, profile: Path) -> str:
    """The title of a page after it has loaded, when its scripts have set it."""
    done = subprocess.run(command(url, profile), capture_output=True, text=True, timeout=100)
    assert "<title>" in done.stdout, (done.stdout, done.stderr)
    return done.stdout.partition("<title>")[2].partition("</title>")[0]
