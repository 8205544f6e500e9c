"""Finds the token that a local daemon has generated, from a connection to its admin address (see `token_proof`).

Invariant: the answer of a listener is not trusted. It yields a token only if the listener has proved that it has it.
"""

import hmac
import os
import socket
from typing import NamedTuple

import msgspec

from balancer.admin.token_proof import PATH, TOKEN, TokenProof, proof_of
from balancer.cli.local_daemons import read_regular_file
from balancer.daemon.privileges.runtime_dir import GENERATED_TOKEN
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.connection_names import name_at_client, plain_ip
from balancer.transport.api.http_client import Response

_NOT_SAVED = (
    "The daemon could not save the token that it has generated, and `balancer status` shows why. Until it can, use "
    "signals: SIGHUP reloads, SIGUSR2 upgrades, and SIGTERM stops it"
)
_NOT_READABLE = (
    "This account may not read {}. Run the command with sudo, or as the account that started the daemon. To let other "
    "accounts in, set `admin.token_file` to a file that they may read"
)
_NOT_PROVED = (
    "It got none, because it has not proved that it is a local daemon. If the daemon is in a container or behind a "
    "tunnel, run the command there. Or save what `balancer token` prints there, and add --token-file FILE"
)


class Lookup(NamedTuple):
    """If the listener has a generated token that cannot be used, `obstacle` tells the user why."""

    answer: Response | None = None
    token: str | None = None
    obstacle: str = ""


def look_up(connection: Connection) -> Lookup:
    """The token may be sent only on this connection. Raises HttpClientError."""
    sock = connection.socket
    if sock.family != socket.AF_UNIX and not plain_ip(connection.peer[0]).is_loopback:
        return Lookup()
    nonce, name = os.urandom(16).hex(), name_at_client(sock, connection.peer)
    answer = connection.ask("GET", f"{PATH}?nonce={nonce}")
    try:
        offer = msgspec.json.decode(answer.body, type=TokenProof)
    except msgspec.DecodeError, UnicodeDecodeError:  # the token is a written one, or the release is older
        return Lookup(answer)
    obstacle = _NOT_PROVED if offer.files else _NOT_SAVED
    for path in offer.files:
        if os.path.basename(path) != GENERATED_TOKEN or not path.isprintable():
            continue
        try:
            content, _ = read_regular_file(path)
        except PermissionError:
            obstacle = _NOT_READABLE.format(path)
            continue
        except OSError:  # it is at the other path
            continue
        token = content.decode("ascii", "replace").strip()
        if TOKEN.fullmatch(token) and hmac.compare_digest(proof_of(token, nonce, name).encode(), offer.proof.encode()):
            return Lookup(answer, token)
    return Lookup(answer, obstacle=obstacle)
