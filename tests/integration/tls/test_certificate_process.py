"""The certificate process does not outlive its supervisor."""

import socket
import subprocess
import sys

import msgspec

from balancer.daemon.acme.messages import MakePlaceholder

PATIENCE = 60.0


def test_the_process_ends_if_the_supervisor_dies_with_an_unread_answer() -> None:
    """Its input then ends with a reset."""
    ours, theirs = socket.socketpair()
    command = [sys.executable, "-m", "balancer.daemon.order_certificates"]
    with ours, theirs, subprocess.Popen(command, stdin=theirs.fileno(), stdout=theirs.fileno()) as process:
        try:
            ours.settimeout(PATIENCE)
            ours.sendall(msgspec.json.encode(MakePlaceholder()) + b"\n")
            assert ours.recv(1)
            ours.close()
            assert process.wait(PATIENCE) == 0
        finally:
            process.kill()
