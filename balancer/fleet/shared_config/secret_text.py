"""All secrets together are the text of the shared configuration SECRETS, so they are rolled out and saved like one."""

from collections.abc import Mapping

import msgspec


class Secret(msgspec.Struct, frozen=True, kw_only=True):
    """`number` is the version of all secrets that has brought this content.

    Whoever reads the cluster's keys sees a digest of the text. With `salt`, it confirms no guess of a password.
    """

    content: bytes
    salt: str
    number: int
    time: str
    author: str

    def __repr__(self) -> str:
        return f"<Secret of version {self.number}>"


def secrets_in(text: str | bytes | None) -> dict[str, Secret]:
    return msgspec.json.decode(text, type=dict[str, Secret]) if text else {}


def text_of(secrets: Mapping[str, Secret]) -> str:
    return msgspec.json.encode(dict(sorted(secrets.items()))).decode()
