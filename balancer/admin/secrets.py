"""What `balancer secret` and the daemon tell each other at /api/v1/secrets. No answer has the content of a secret."""

from typing import Final

import msgspec

PATH: Final = "/api/v1/secrets"
CHANGE_BYTES: Final = 512 * 1024  # in base64, a change fits into one request to the admin API or to etcd
CHANGE_NAMES: Final = 50  # an etcd allows 128 operations in a transaction
TOTAL_BYTES: Final = 4 * 1024 * 1024  # each balancer keeps all secrets, and each reload reads them
TOTAL_NAMES: Final = 1000


class SecretsChange(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """All of it is applied at once, because a certificate and its key cannot change one after the other."""

    put: dict[str, bytes] = {}
    remove: tuple[str, ...] = ()
    dry_run: bool = False
    force: bool = False


class ListedSecret(msgspec.Struct, frozen=True, kw_only=True):
    """`version` is that of all secrets in which this one has last changed."""

    name: str
    version: int
    size: int
    time: str
    author: str


class SecretList(msgspec.Struct, frozen=True, kw_only=True):
    """`note` says if these are only the saved ones."""

    secrets: list[ListedSecret]
    note: str = ""
