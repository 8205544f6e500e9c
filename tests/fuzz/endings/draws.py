"""One tunnel's story. The `ender` sends its message and ends first, while the other side may send too."""

from dataclasses import dataclass
from random import Random

_SIZES = (0, 1, 40, 40, 40, 3000, 20_000, 150_000, 500_000)  # with the peers' small buffers, the last two cause pauses
HALF_CLOSES = ("FIN", "close_notify", "bare FIN")


@dataclass(frozen=True, slots=True)
class Draw:
    """`client_tls` and `backend_tls` are "", "1.2" or "1.3".

    - `ending`: after one of HALF_CLOSES, the ender reads on. With "close" and "reset", it never reads.
    - `delay`: the seconds between the opening of the tunnel and the message, or None if the ender does not wait.
    - `answers`: the other side sends only when it has seen the end.
    - `reader`: the other side reads "at once", "late", or "after sending".
    """

    name: str
    protocol: str
    client_tls: str
    backend_tls: str
    ender: str
    ending: str
    message: int
    opposite: int
    delay: float | None
    answers: bool
    reader: str

    @property
    def label(self) -> str:
        return f"{self.protocol}, {self.ender} {'with' if self.ender_tls else 'without'} TLS: {self.ending}"

    @property
    def ender_tls(self) -> str:
        return self.client_tls if self.ender == "client" else self.backend_tls

    @property
    def is_half_close(self) -> bool:
        return self.ending in HALF_CLOSES

    def owes_message(self, *, layer: bool) -> bool:
        """After a reset, uvloop decrypts nothing more, and does not know the address of a new client."""
        is_new_client = self.protocol != "WebSocket" and self.ender == "client" and self.delay is None
        return layer or self.is_half_close or not (self.ender_tls or is_new_client)

    def owes_opposite(self, *, layer: bool) -> bool:
        """uvloop ends both directions of TLS together."""
        return self.is_half_close and (layer or not (self.client_tls or self.backend_tls))


def draw(seed: int, number: int) -> Draw:
    name = f"{seed}:{number}"
    random = Random(name)
    tls = {side: random.choice(("", "", "1.2", "1.3")) for side in ("client", "backend")}
    ender = random.choice(("client", "backend"))
    half_close = random.choice(("close_notify", "bare FIN")) if tls[ender] else "FIN"
    ending = random.choice((half_close, half_close, "close", "reset"))
    return Draw(
        name=name,
        protocol=random.choice(("TCP", "TCP", "TCP behind PROXY", "WebSocket", "WebSocket")),
        client_tls=tls["client"],
        backend_tls=tls["backend"],
        ender=ender,
        ending=ending,
        message=random.choice(_SIZES),
        opposite=random.choice((0, 0, 40, 20_000, 500_000, 500_000)),
        delay=random.choice((None, None, 0.0, 0.05)),
        answers=ending in HALF_CLOSES and random.random() < 0.4,
        reader=random.choice(("at once", "at once", "late", "after sending")),
    )
