"""Reads the parameters in the query of a request to the admin API. Each mistake raises BadRequestError."""

from collections.abc import Sequence
from ipaddress import ip_address
from urllib.parse import parse_qs

from balancer.admin.change_requests import BadRequestError
from balancer.transport.api.http_server import Request


def bad_query(message: str) -> BadRequestError:
    return BadRequestError(400, "bad_query", message)


class Query:
    """The parameters of `request`. Only the names in `known` are allowed."""

    def __init__(self, request: Request, *known: str) -> None:
        self._values = parse_qs(request.query, keep_blank_values=True)
        if self._values.keys() - known:
            raise bad_query(f"unknown parameter; this path has {', '.join(known)}")

    def texts(self, name: str) -> list[str]:
        """Return all values of a parameter that can be repeated."""
        return self._values.get(name, [])

    def text(self, name: str, default: str = "") -> str:
        values = self.texts(name)
        if len(values) > 1:
            raise bad_query(f"give {name} only once")
        return values[0] if values else default

    def choice[T: str](self, name: str, choices: Sequence[T], default: str = "") -> T:
        given = self.text(name, default)
        for choice in choices:
            if choice == given:
                return choice
        raise bad_query(f"{name} must be one of {', '.join(choices)}")

    def address(self, name: str) -> str:
        """Return an IP address as logs and records have it, or "" if the parameter is missing."""
        if not (given := self.text(name)):
            return ""
        try:
            address = ip_address(given)
        except ValueError:
            raise bad_query(f"{name} must be an IP address, such as 203.0.113.7") from None
        return str(getattr(address, "ipv4_mapped", None) or address)

    def number(self, name: str, default: int, most: int) -> int:
        given = self.text(name, str(default))
        if not (given.isascii() and given.isdigit() and len(given) <= len(str(most)) and int(given) <= most):
            raise bad_query(f"{name} must be a whole number from 0 to {most}")
        return int(given)
