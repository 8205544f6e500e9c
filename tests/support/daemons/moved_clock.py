"""A wall clock that a test can move, for the programs that it starts. The clock of the machine does not change.

A small library replaces the functions of the C library that read the wall clock. It adds the seconds that it finds in a
file. Monotonic clocks stay as they are, as on a machine whose clock jumps.
"""

import mmap
import os
import struct
import subprocess
from pathlib import Path

import pytest

from tests.support.real_parts.programs import find_program, in_ci

_SOURCE = """
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile long long *moved;

__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("MOVED_CLOCK"), O_RDONLY);
    void *found = mmap(NULL, sizeof *moved, PROT_READ, MAP_SHARED, file, 0);
    if (found != MAP_FAILED) moved = found;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (!result && moved && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += *moved;
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}
"""


class MovedClock:
    """`environ` makes a program use this clock, and so do the programs that it starts."""

    def __init__(self, folder: Path) -> None:
        compiler = find_program("cc")
        if compiler is None:
            reason = "cc is not installed: apt-get install gcc"
            pytest.fail(reason, pytrace=False) if in_ci() else pytest.skip(reason)
        source, library, file = (folder / name for name in ("clock.c", "clock.so", "clock.seconds"))
        source.write_text(_SOURCE)
        subprocess.run([str(compiler), "-shared", "-fPIC", "-o", library, source], check=True)
        file.write_bytes(bytes(mmap.PAGESIZE))
        with file.open("r+b") as opened:
            self._seconds = mmap.mmap(opened.fileno(), mmap.PAGESIZE)
        preload = " ".join([str(library), *filter(None, [os.environ.get("LD_PRELOAD")])])
        self.environ = {"LD_PRELOAD": preload, "MOVED_CLOCK": str(file)}

    def move(self, seconds: int) -> None:
        """From now on, the clock differs by so many seconds from that of the machine."""
        self._seconds[:8] = struct.pack("q", seconds)
