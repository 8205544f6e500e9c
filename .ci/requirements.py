"""`python .ci/requirements.py all|lowest`: print the project's requirements, for .ci/pin and .ci/lowest."""

import re
import sys
import tomllib
from itertools import chain
from pathlib import Path

PROJECT = Path(__file__).resolve().parent.parent
SETTINGS = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
BUILD = SETTINGS["build-system"]["requires"]
RUNTIME = SETTINGS["project"]["dependencies"]
EXTRAS = SETTINGS["project"]["optional-dependencies"]


def all_requirements() -> list[str]:
    """Return all that a build, a release or a test asks pip for, except the recipes' programs."""
    return list(chain(BUILD, RUNTIME, *EXTRAS.values(), *SETTINGS["dependency-groups"].values()))


def lowest_constraints() -> list[str]:
    """Return constraints that hold each requirement of the default tests at exactly its lower bound."""
    pins = [requirement.replace(">=", "==", 1) for requirement in (*BUILD, *RUNTIME, *EXTRAS["dev"])]
    return [re.sub(r"\[.*\]", "", pin) for pin in pins]  # pip refuses extras in a constraint


if __name__ == "__main__":
    select = {"all": all_requirements, "lowest": lowest_constraints}[sys.argv[1]]
    print(*select(), sep="\n")
