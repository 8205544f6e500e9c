"""Texts of the configuration that contain values of the request, such as `{client}` in `X-Real-IP: "{client}"`.

A `Text` is compiled once. `fill` inserts the values of one request. Each kind of output has its own escape function,
such as `for_header`. So a value from a client cannot end a header line, and cannot break out of its position in a URL
or page.

docs/how-to/routing.md lists all values.
"""

import binascii
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from balancer.config.model.value_names import PLACEHOLDER, VALUES, is_known
from balancer.protocols.http1.client_view import UNKNOWN, ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.routing.named_parts import query_values, raw_query_value
from balancer.routing.networks import client_identity
from balancer.routing.parameters import capture_whole

if TYPE_CHECKING:
    from balancer.routing.lookup_tables import LookupTables

type Escape = Callable[[bytes], bytes]
_OF_CERTIFICATE: Final = [name.removeprefix("tls.") for name in VALUES if name.startswith("tls.")]
# The parsers allow neither control characters nor spaces in these values.
_VISIBLE: Final = frozenset(("client", "host", "port", "scheme", "method", "request_id"))
_CONTROLS: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


class Client(Protocol):
    """The part of a client's connection that values need."""

    def certificate_value(self, name: str) -> bytes:
        """Return a value of the client's certificate, such as its `subject`, or b"" if there is no such value."""


class _KeptCertificate:
    __slots__ = ("_values",)

    def __init__(self, client: Client) -> None:
        self._values = {name: client.certificate_value(name) for name in _OF_CERTIFICATE}

    def certificate_value(self, name: str) -> bytes:
        return self._values[name]


class RequestValues:
    """The values of one request. Each is computed when a text needs it.

    `capture` finds the groups of the route's `path_regex` in a path. `tables` are the lookup tables. They store their
    results for this request in `looked_up`, which is created at the first lookup. `user` is the user who logged in, or
    None if no login was checked. `claims` are those of a verified token. `decided` are those of a function.

    Conditions that test texts get this object as the request (see `routing.condition.Request`).
    """

    __slots__ = (
        "_capture",
        "_captured",
        "claims",
        "client",
        "decided",
        "head",
        "looked_up",
        "request_id",
        "tables",
        "user",
        "view",
    )

    def __init__(
        self,
        head: RequestHead,
        view: ClientView,
        request_id: bytes,
        client: Client,
        *,
        tables: LookupTables | None = None,
        capture: Callable[[bytes], Mapping[str, bytes]] | None = None,
        user: bytes | None = None,
        claims: Mapping[str, bytes] | None = None,
        decided: Mapping[str, bytes] | None = None,
    ) -> None:
        self.head = head
        self.view = view
        self.request_id = request_id
        self.client = client
        self.tables = tables
        self.user = user
        self.claims = claims
        self.decided = decided
        self.looked_up: dict[str, bytes] | None = None
        self._capture = capture
        self._captured: Mapping[str, bytes] | None = None

    def log_in(self, user: bytes, claims: Mapping[str, bytes] | None) -> None:
        self.user, self.claims = user, claims
        self.looked_up = None  # tables can depend on the user

    def for_backends(self) -> RequestValues:
        """Return values in which `{user}` is empty unless a login has verified it."""
        if self.user is not None:
            return self
        copy = self.of_head(self.head)
        copy.user = b""
        return copy

    def get(self, name: str) -> bytes:
        return getter(name)(self)

    def captured(self, group: str) -> bytes:
        if self._captured is None:
            capture, head = self._capture, self.head
            # A pattern with `;` has matched the path including its parameters, so try that form of the path, too.
            self._captured = {} if capture is None else capture(head.path) or capture(head.path_with_parameters)
        return self._captured.get(group, b"")

    def for_new_url(self, *, carries: bool) -> tuple[RequestValues, bytes]:
        """Return values whose groups keep the path's parameters, and a segment, as `capture_whole` does."""
        capture = self._capture
        if capture is None:
            return self, b""
        bare = capture(self.head.path)
        groups, last_segment = capture_whole(capture, self.head.path_with_parameters, bare, carries=carries)
        return self.with_groups(groups), last_segment

    def with_groups(self, groups: Mapping[str, bytes]) -> RequestValues:
        copy = self.of_head(self.head)
        copy._captured = groups
        copy.looked_up = self.looked_up
        return copy

    def detached(self, head: RequestHead) -> RequestValues:
        """Return the values for `head` in a form that stays valid after the client has left."""
        copy = self.of_head(head)
        copy.client = _KeptCertificate(self.client)
        return copy

    def of_head(self, head: RequestHead) -> RequestValues:
        return RequestValues(
            head,
            self.view,
            self.request_id,
            self.client,
            tables=self.tables,
            capture=self._capture,
            user=self.user,
            claims=self.claims,
            decided=self.decided,
        )

    # These properties have the same names and meanings as in RequestHead. Conditions use them.

    @property
    def method(self) -> bytes:
        return self.head.method

    @property
    def has_unknown_method(self) -> bool:
        return self.head.has_unknown_method

    @property
    def host(self) -> bytes:
        return self.head.host

    @property
    def path(self) -> bytes:
        return self.head.path

    @property
    def path_with_parameters(self) -> bytes:
        return self.head.path_with_parameters

    @property
    def tested_path(self) -> bytes:
        return self.head.tested_path

    @property
    def unusual_path(self) -> bytes:
        return self.head.unusual_path

    @property
    def query(self) -> bytes:
        return self.head.query

    def field(self, name: bytes) -> list[bytes]:
        return self.head.field(name)

    def with_path(self, path: bytes) -> RequestValues:
        return self.of_head(self.head.with_path(path))

    def with_method(self, method: bytes) -> RequestValues:
        return self.of_head(self.head.with_method(method))


type Getter = Callable[[RequestValues], bytes]


def _client(values: RequestValues) -> bytes:
    address = values.view.address
    return b"" if address == UNKNOWN else address.encode("ascii")


def _query(values: RequestValues) -> bytes:
    query = values.head.query
    return b"?" + query if query else b""


def _user(values: RequestValues) -> bytes:
    """Return the user who logged in. If no gate has checked a login, return the user name in Authorization."""
    return claimed_user(values.head) if values.user is None else values.user


def claimed_user(head: RequestHead) -> bytes:
    """Return the user name of basic authentication (RFC 7617). The password is not checked here."""
    for field in head.field(b"authorization"):
        scheme, _, credentials = field.partition(b" ")
        if scheme.lower() == b"basic":
            try:
                return binascii.a2b_base64(credentials.strip()).partition(b":")[0]
            except binascii.Error:
                return b""
    return b""


_GETTERS: Final[dict[str, Getter]] = {
    "client": _client,
    "host": lambda values: values.view.host,
    "port": lambda values: values.view.port,
    "scheme": lambda values: values.view.scheme,
    "method": lambda values: values.head.method,
    "path": lambda values: values.head.path_with_parameters,
    "query": _query,
    "raw_query": lambda values: values.head.query,
    "target": lambda values: values.head.target,
    "request_id": lambda values: values.request_id,
    "user": _user,
}
_OF_PARTS: Final[dict[str, Callable[[bytes, RequestValues], bytes]]] = {
    "cookie": lambda name, values: cookie(values.head, name),
    "query": lambda name, values: query_values(values.head.query).get(name, [b""])[0],
    "raw_query": lambda name, values: raw_query_value(values.head.query, name),
}


def getter(name: str) -> Getter:
    """Return the function that computes a value. An unknown name counts as a group of the route's pattern."""
    known = _GETTERS.get(name)
    if known is not None:
        return known
    family, _, member = name.partition(".")
    if family == "tls" and name in VALUES:
        return partial(_of_certificate, member)
    if family == "header" and member:
        return partial(_header, member.encode().lower())
    if family in _OF_PARTS and member:
        return partial(_OF_PARTS[family], member.encode())
    if family == "claim" and member:
        return partial(_claim, member)
    if family == "python" and member:
        return partial(_decided, member)
    if family == "map" and member:
        return partial(_mapped, member)
    return partial(_group, name)


def _of_certificate(name: str, values: RequestValues) -> bytes:
    return values.client.certificate_value(name)


def _header(name: bytes, values: RequestValues) -> bytes:
    return b", ".join(values.head.field(name))


def _claim(name: str, values: RequestValues) -> bytes:
    return b"" if values.claims is None else values.claims.get(name, b"")


def _decided(name: str, values: RequestValues) -> bytes:
    return b"" if values.decided is None else values.decided.get(name, b"")


def _mapped(table: str, values: RequestValues) -> bytes:
    return b"" if values.tables is None else values.tables.get(table, values)


def _group(name: str, values: RequestValues) -> bytes:
    return values.captured(name)


def cookie(head: RequestHead, name: bytes) -> bytes:
    """Return the value of the first cookie with this name, or b"" if there is none."""
    for field in head.field(b"cookie"):
        for pair in field.split(b";"):
            key, equals, value = pair.strip(b" \t").partition(b"=")
            if equals and key == name:
                return value
    return b""


class _Placeholder:
    """A value, and the fixed text before it."""

    __slots__ = ("before", "escape", "get")

    def __init__(self, before: bytes, get: Getter, escape: Escape | None) -> None:
        self.before = before
        self.get = get
        self.escape = escape


class Text:
    """A text with placeholders. `is_constant` means that the text has no placeholders."""

    __slots__ = ("_end", "_placeholders", "is_constant")

    def __init__(
        self,
        text: str,
        escape: Escape,
        *,
        known: Callable[[str], bool] | None = None,
        getter_of: Callable[[str], Getter] = getter,
    ) -> None:
        """`escape` makes a value safe for the place where the text is written. Placeholders whose name is not `known`
        stay as they are. `getter_of` returns the function that computes a value.
        """
        self._placeholders: list[_Placeholder] = []
        fixed = ""
        end = 0
        for match in PLACEHOLDER.finditer(text):
            fixed += text[end : match.start()]
            end = match.end()
            if match["literal"]:
                fixed += match[0][1:-1]
            elif known is None or known(match["name"]):
                name = match["name"]
                is_safe = escape is unescaped or (escape is for_header and name in _VISIBLE)
                self._placeholders.append(_Placeholder(fixed.encode(), getter_of(name), None if is_safe else escape))
                fixed = ""
            else:
                fixed += match[0]
        self._end = (fixed + text[end:]).encode()
        self.is_constant = not self._placeholders

    def fill(self, values: RequestValues) -> bytes:
        text = b""
        for placeholder in self._placeholders:
            value = placeholder.get(values)
            if placeholder.escape is not None:
                value = placeholder.escape(value)
            text = b"%b%b%b" % (text, placeholder.before, value) if text or placeholder.before else value
        return text + self._end if self._end else text

    @property
    def constant(self) -> bytes:
        """The text without its placeholders."""
        return b"".join([placeholder.before for placeholder in self._placeholders]) + self._end


def for_header(value: bytes) -> bytes:
    """Remove control characters. A user name can contain such characters, because the request carries it in base64."""
    return _CONTROLS.sub(b"", value).strip(b" \t")


def unescaped(value: bytes) -> bytes:
    """Return the value unchanged. Use this for a text that is only compared, or that is inserted into another text."""
    return value


def compared_text(text: str) -> Text:
    """Return a text that is only compared. As in path conditions, `{path}` excludes parameters such as `;a=1`."""
    return Text(text, unescaped, known=is_known, getter_of=_compared)


def _compared(name: str) -> Getter:
    return bare_path if name == "path" else getter(name)


def bare_path(values: RequestValues) -> bytes:
    return values.head.path


def identity_of_client(values: RequestValues) -> bytes:
    return client_identity(values.view.address).encode("ascii")
