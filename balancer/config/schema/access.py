"""The schema of networks and of logins with a password."""

from typing import Annotated, Any, ClassVar, Final

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import FileOrSecret, HeaderValue, Kind, networks
from balancer.config.schema.password_lines import read_line
from balancer.config.schema.scalars import is_off, is_on, shown

OFF: Final = "off"  # in a list of a route: the list of the listener does not apply


def _clients(text: str) -> str:
    if text in ("all", "unix"):
        return text
    if text == "unix:":  # the form of nginx
        return "unix"
    if text.lower() in ("any", "*", "everyone", "everybody"):
        raise ValueError(f"{shown(text)} is not a network; write all")
    if is_off(text) or text.lower() in ("none", "no", "true", "on", "yes"):
        raise ValueError(f"{shown(text)} is not a network; to let in every client, write allow: all")
    return addresses.network(text)


def _clients_or_off(text: str) -> str:
    return OFF if is_off(text) else _clients(text)


def without_off(entries: list[str]) -> list[str]:
    return [entry for entry in entries if entry != OFF]


Clients = Annotated[str, networks("CIDR, all, unix", _clients)]
RouteClients = Annotated[str, networks("CIDR, all, unix, off", _clients_or_off)]


def _user(text: str) -> str:
    if ":" not in text:  # the text may be a password, so the error message must not contain it
        raise ValueError(
            "not of the form NAME:HASH; `htpasswd -nB NAME` prints such a line, and the key `file` names a file of them"
        )
    read_line(text.encode("utf-8"))
    return str(text)


class _User(Kind, frozen=True, eq=False):
    """A line `NAME:HASH`. Messages never repeat it."""

    def _value(self, value: object) -> str:
        if not isinstance(value, str):
            raise ValueError("not a line of text; write 'NAME:HASH' in quotes, as `htpasswd -nB NAME` prints it")  # noqa: TRY004
        return str(self.parse(value))


class BasicAuth(Base):
    """Ask clients for a user name and a password (basic authentication). A single value is the file."""

    short: ClassVar[str] = "file"

    file: FileOrSecret | None = key(
        None,
        description="File with the users and the hashes of their passwords, as `htpasswd` writes it. If the file is "
        "replaced, the new one is used without a reload. Unset: only `users`.",
    )
    users: Annotated[list[Annotated[str, _User("NAME:HASH", _user, {"type": "string"})]], OneOrMany()] = key(
        list,
        description="Lines of such a file, as `htpasswd -nB NAME` prints them. Empty: only `file`.",
    )
    realm: HeaderValue = key(
        "Restricted",
        description="Name of the protected part. Browsers send a password again for the same name. Restricted: it "
        "reveals nothing.",
    )

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        if is_on(text):
            raise ValueError(
                f"{shown(text)} is not a file with users; write the path of one that `htpasswd` has written"
            )
        return {} if is_off(text) else {cls.short: text}
