"""The version of this code: the latest release, and the commit that the code comes from.

The commit of a release has its plain number. Each other commit adds its time and hash to the number of the release
before it, so pip and dpkg replace an older package. Unlike tags or a count of commits, times are also known in a
shallow clone and in an archive.
"""

import os
import subprocess
import time
from functools import cache
from pathlib import Path

RELEASE = "0.10.0"
"""The latest release in CHANGELOG.md."""

RELEASE_AUTHORED = 1799530152
"""The author time by which the commit of that release knows itself. `.ci/commit-release` sets it.

A commit cannot contain its own hash. A rebase keeps the author time, and a merge cannot repeat it like a subject.
"""

COMMIT = "$Format:%ct %H %at$"
"""The commit's time, hash and author time. `git archive` and setup.py fill them in. In a clone, we ask git instead."""

_ROOT = Path(__file__).resolve().parent.parent
_BUILT = (".ci", "_balancer_command.py", "balancer", "config", "pyproject.toml", "setup.py")
_PATIENCE = 10.0  # seconds for git, which normally needs milliseconds
_HASH_DIGITS = 10


@cache
def version() -> str:
    """Return the version of the running code, for example 0.9.0 or 0.9.0.post20270109143005+g1a2b3c4d5e."""
    seconds, name, authored = commit().split()
    if authored == str(RELEASE_AUTHORED):
        return RELEASE
    moment = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(seconds)))
    local = name if name == "unknown" else f"g{name[:_HASH_DIGITS]}"
    changed = ".changed" if authored == "changed" else ""
    return f"{RELEASE}.post{moment}+{local}{changed}"


@cache
def commit() -> str:
    """Return the time, hash and author time of the commit, as in `COMMIT`.

    If the code differs from the commit, the author time is `changed`. If there is no commit, it and the hash are
    `unknown`. In both cases, the time is the latest modification time of a source file.
    """
    if COMMIT[:1].isdigit():
        return COMMIT
    try:
        found = _git("rev-list", "--format=%ct %H %at", "--max-count=1", "HEAD").splitlines()[-1]
        if not _git("status", "--porcelain", "--", *_BUILT):
            return found
        names = f"{found.split()[1]} changed"
    # Possible causes: this is not a clone, git is missing, or git refuses the clone because another user owns it.
    except OSError, subprocess.SubprocessError:
        names = "unknown unknown"
    sources = [path for kind in ("*.py", "*.c") for path in (_ROOT / "balancer").rglob(kind)]
    return f"{max(path.stat().st_mtime for path in sources):.0f} {names}"


def _git(*words: str) -> str:
    """Return the output of a git command in the clone that holds this package. Raises OSError and SubprocessError."""
    # In a git hook, the variables GIT_* point to another clone. So remove them. GIT_CEILING_DIRECTORIES keeps git from
    # finding an unrelated clone in a parent folder.
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    environ["GIT_CEILING_DIRECTORIES"] = str(_ROOT.parent)
    command = ["git", "--no-optional-locks", "-C", str(_ROOT), *words]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=_PATIENCE, check=True)
    return done.stdout.strip()
