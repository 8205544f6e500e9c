"""Keeps each QUIC connection at its socket, among sockets that share a port through SO_REUSEPORT.

The kernel would choose by the client's address, which can change. So each connection id that we issue begins with the
index of its socket, and a classic BPF program returns that byte. The index is the socket's place in the order of
`bind`. Closing a socket moves the last one into its place, so keep all of them open.

A client invents the id of its first packets. Such ids lack our mark, and are spread over the active sockets. The id in
a Retry lacks it, too, because every worker can check the token. So when other sockets become active, handshakes that
were answered stay where they are, and all others go to the new sockets.
"""

import socket
import struct
from array import array
from typing import Final

MOST_SOCKETS: Final = 256  # an index is one byte
_MARK: Final = b"\xb7\x1c\x5e"
_SO_ATTACH_REUSEPORT_CBPF: Final = 51
# Instructions of linux/bpf_common.h.
_LOAD_BYTE, _LOAD_WORD, _IF_SET, _IF_EQUAL, _AND, _MODULO, _ADD, _RETURN = 0x30, 0x20, 0x45, 0x15, 0x54, 0x94, 4, 0x16
_LONG_HEADER: Final = 0x80
_SHORT_ID, _LONG_ID = 1, 6  # where the id begins in each form of header (RFC 8999)


def id_prefix(index: int) -> bytes:
    return bytes([index]) + _MARK


def steer(member: socket.socket, first: int, count: int) -> None:
    """Send new connections to `count` sockets from the index `first` on. Raises OSError.

    `member` is any bound socket of the group. A later call replaces the program.
    """
    if first < 0 or count < 1 or first + count > MOST_SOCKETS:
        raise ValueError(f"the indexes of sockets must be 0 to {MOST_SOCKETS - 1}, not {first} to {first + count - 1}")
    program = (  # an instruction, how many to skip if true and if false, and its operand
        (_LOAD_BYTE, 0, 0, 0),
        (_IF_SET, 2, 0, _LONG_HEADER),
        (_LOAD_BYTE, 0, 0, _SHORT_ID),
        (_RETURN, 0, 0, 0),
        (_LOAD_WORD, 0, 0, _LONG_ID),
        (_AND, 0, 0, 0xFFFFFF),
        (_IF_EQUAL, 0, 2, int.from_bytes(_MARK)),
        (_LOAD_BYTE, 0, 0, _LONG_ID),
        (_RETURN, 0, 0, 0),
        (_MODULO, 0, 0, count),
        (_ADD, 0, 0, first),
        (_RETURN, 0, 0, 0),
    )
    code = array("B", b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    address, _ = code.buffer_info()
    member.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, struct.pack("HP", len(program), address))
