"""Command lines for the Java programs in this folder, with Debian's Curator. Java compiles a program at its start."""

from pathlib import Path

import pytest

from tests.support.cluster.zookeeper import JARS
from tests.support.real_parts.programs import in_ci, require_program

SMALL_JVM = ("-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
_LIBRARIES = (
    *("curator-recipes", "curator-framework", "curator-client", "guava"),
    *("zookeeper", "zookeeper-jute", "slf4j-api", "slf4j-simple"),
)


def java_program(name: str, *arguments: str) -> list[str]:
    require_program("javac")
    if not (JARS / "curator-recipes.jar").exists():
        (pytest.fail if in_ci() else pytest.skip)("Curator is not installed: apt-get install libcurator-recipes-java")
    libraries = ":".join(str(JARS / f"{library}.jar") for library in _LIBRARIES)
    quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
    return ["java", *SMALL_JVM, quiet, "-cp", libraries, str(Path(__file__).with_name(name)), *arguments]
