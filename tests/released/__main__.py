"""Adds the interfaces and example configurations of this checkout to the promises. It never removes one."""

import argparse
import subprocess

from tests.released.interfaces import FOLDER, LISTS, promised

PROJECT = FOLDER.parents[1]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.released", description=__doc__)
    parser.add_argument("commit", help="the release's commit or tag")
    commit = parser.parse_args().commit
    try:
        release = _git("rev-parse", "--verify", f"{commit}^{{commit}}")[:7]
    except subprocess.CalledProcessError:
        parser.error(f"{commit} is no commit or tag of this repository")
    if _git("diff", "--name-only", release, "--", "balancer", "config"):
        parser.error(f"balancer/ or config/ differs from {commit}: run this in a checkout of the release")
    _add_names()
    _add_examples(release)


def _add_names() -> None:
    for name, current in LISTS.items():
        lines = sorted(promised(name).union(current()))
        (FOLDER / name).write_text("".join(f"{line}\n" for line in lines))


def _add_examples(release: str) -> None:
    for name in _git("ls-files", "config").splitlines():
        content = (PROJECT / name).read_bytes()
        if all(kept.read_bytes() != content for kept in FOLDER.glob(f"*/{name}")):
            copy = FOLDER / release / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=PROJECT, text=True)


if __name__ == "__main__":
    main()
