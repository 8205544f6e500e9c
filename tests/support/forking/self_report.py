"""A program that prints what it has got from its parent, echoes its input to stderr, and exits with 7."""

import json
import os
import random
import sys
from pathlib import Path

if __name__ == "__main__":
    status = Path("/proc/self/status").read_text().splitlines()
    inherited = {
        "arguments": [sys.argv, sys.orig_argv, Path("/proc/self/cmdline").read_text().rstrip("\0")],
        "folders": [os.getcwd(), sys.path],
        "environ": dict(os.environ),
        "descriptors": os.listdir("/proc/self/fd"),
        "session": "own" if os.getsid(0) == os.getpid() else [os.getsid(0), os.getpgrp()],
        "status": [line for line in status if line.startswith(("PPid", "Umask", "SigBlk", "SigIgn", "SigCgt"))],
        "limits": Path("/proc/self/limits").read_text(),
    }
    is_fork = "tests.support.forking.linux" in sys.modules
    print(json.dumps({"inherited": inherited, "is_fork": is_fork, "random": random.random()}))
    sys.stderr.write(sys.stdin.read())
    sys.exit(7)
