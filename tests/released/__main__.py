"""Makes the interfaces and example configurations of this checkout the promises."""

import argparse
import shutil
import subprocess

from tests.released.interfaces import FOLDER, LISTS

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
    _write_names()
    _write_examples(release)


def _write_names() -> None:
    for name, current in LISTS.items():
        lines = sorted(set(current()))
        (FOLDER / name).write_text("".join(f"{line}\n" for line in lines))


def _write_examples(release: str) -> None:
    for examples in FOLDER.glob("*/config"):
        shutil.rmtree(examples)
    for name in _git("ls-files", "config").splitlines():
        copy = FOLDER / release / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(PROJECT / name, copy)


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=PROJECT, text=True)


if __name__ == "__main__":
    main()
