"""An open-loop load over HTTP/1.1. Its requests leave at planned times, whether or not earlier ones were answered.

The planned times are random, as those of independent users. The same `seed` always gives the same times. `open_loop.c`
is the client, because Python would send many requests too late.
"""

import subprocess
from array import array
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

from loadtest.harness.idle import REQUEST
from loadtest.harness.origin import FILES
from loadtest.harness.processes import RunError, environment, on_core

CONNECTIONS = 256
WARM_UP_SECONDS = 0.5  # at the start of a run; its requests are left out of the result


@dataclass(frozen=True, slots=True)
class Answers:
    """Microseconds for each request: how late the client sent it, and from its planned time to the whole response."""

    late: list[float]
    took: list[float]


def compile_client(folder: Path) -> Path:
    """Compile the client into `folder`. Raises RunError."""
    return compile_program([Path(__file__).with_name("open_loop.c")], folder / "open_loop")


def compile_program(sources: Sequence[Path], target: Path) -> Path:
    """Compile C files into the program `target`. Raises RunError."""
    argv = ["gcc", "-O2", "-o", str(target), *map(str, sources), "-lm"]
    try:
        subprocess.run(argv, capture_output=True, text=True, check=True, env=environment())
    except FileNotFoundError as missing:
        raise RunError("gcc is not installed: apt-get install gcc libc6-dev") from missing
    except subprocess.CalledProcessError as failed:
        raise RunError(f"{target.name} was not compiled: {failed.stderr.strip()}") from failed
    return target


def planned_times(rate: int, seconds: float, seed: int) -> array[int]:
    """Nanoseconds from the start of a run, on average `rate` per second."""
    random, times, at = Random(seed), array("q"), 0.0
    while (at := at + random.expovariate(rate)) < seconds:
        times.append(int(at * 1e9))
    return times


def send(client: Path, ports: Sequence[int], times: array[int], core: int | None, start: int = 0) -> Answers:
    """Send a GET request for 64 B at each of the times. The ports take turns. Raises RunError when one of them has
    another answer. Clients that run together get the same `start`, a value of `time.monotonic_ns`.
    """
    request, schedule = client.with_name(f"request-{ports[0]}"), client.with_name(f"schedule-{ports[0]}")
    request.write_bytes(REQUEST)
    schedule.write_bytes(times.tobytes())
    with on_core(core):
        argv = [*map(str, (client, ",".join(map(str, ports)), CONNECTIONS, FILES["/64"], request, schedule, start))]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, env=environment())
    if done.returncode != 0:
        raise RunError(f"the open-loop client failed: {done.stderr.strip() or done.returncode}")
    first = sum(at < WARM_UP_SECONDS * 1e9 for at in times)
    rows = [line.split() for line in done.stdout.splitlines()[first:]]
    return Answers([int(late) / 1e3 for late, _ in rows], [int(took) / 1e3 for _, took in rows])


def quantile(samples: Sequence[float], share: float) -> float:
    """The smallest sample that at least `share` of all samples do not exceed."""
    return sorted(samples)[max(0, -int(-len(samples) * share // 1) - 1)]
