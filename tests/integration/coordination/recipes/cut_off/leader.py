import logging
import os
import sys
import time
from pathlib import Path

NAME = Path(sys.argv[0]).stem
TERMS = {"ttl": 6, "margin": 2, "timeout": 90}
DATABASE = os.environ["DATABASE"]

logging.basicConfig()


def note(kind: str = "work") -> None:
    with open(f"{NAME}.{kind}", "a") as file:
        print(time.monotonic(), file=file)
