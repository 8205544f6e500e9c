"""The plan: an intermediate form. The readers create it from foreign files, and the writer turns it into our file.

A plan has listeners, each with its rules in order of priority, and pools. Settings have the keys and values of our
configuration, except for those that `layout` converts later. Texts may refer to environment variables (see
`variables`).
"""

from copy import deepcopy
from enum import IntEnum
from typing import Any, Final

from msgspec import Struct, field
from msgspec.structs import replace

from balancer.config.model import SET_ONLY_FIELDS, UNEDITABLE_FIELDS
from balancer.migration.accounts import has_group, has_user
from balancer.migration.variables import readable
from balancer.routing.header_editor import is_written

ACCESS: Final = ("allow", "deny", "satisfy", "basic_auth", "forward_auth")
"""The keys of a route that refuse clients. If they were left out, all clients could use the route."""


class MigrationError(Exception):
    """The file cannot be read as a configuration. The message is for the user."""


class Place(Struct, frozen=True):
    """A place in the original. `text` is the text of the line."""

    file: str
    line: int
    text: str = ""

    def __str__(self) -> str:
        return readable(f"{self.file}:{self.line} {self.text}".rstrip())


class Loss(IntEnum):
    """What clients lose because a part of the original is left out. The worst loss has the lowest value."""

    CLOSED = 0  # clients get 403 until the user decides
    TASK = 1  # the user must complete the result
    BROKEN = 2  # clients lose a page, or some clients cannot use the site any more
    DETAIL = 3


class Task(str):
    """A remark about something that the user must do or check before the switch."""


class Noticeable(str):
    """A remark about a difference that usual visitors can notice."""


class Omission(Struct, frozen=True):
    """A part of the original that is left out. `advice` has the reason, and what the user can do."""

    place: Place
    advice: str
    loss: Loss = Loss.DETAIL

    def __str__(self) -> str:
        return f"{self.place}: {readable(self.advice)}"


class Match(Struct, rename={"excluded": "not"}, forbid_unknown_fields=True):
    """Conditions with the keys and meaning of `match` in our configuration. All of them must be true."""

    hosts: list[str] = []
    path: list[str] = []
    path_prefix: list[str] = []
    path_regex: str = ""
    methods: list[str] = []
    headers: dict[str, str] = {}
    headers_regex: dict[str, str] = {}
    query: dict[str, str] = {}
    query_regex: dict[str, str] = {}
    cookies: dict[str, str] = {}
    cookies_regex: dict[str, str] = {}
    client: list[str] = []
    values: dict[str, str] = {}
    values_regex: dict[str, str] = {}
    any: list[Match] = []
    excluded: list[Match] = []


class Edits(Struct):
    """Changes of header fields, as in `headers` of a route. A field with the value "" is removed."""

    request: dict[str, str] = {}
    request_add: dict[str, str] = {}
    response: dict[str, str] = {}
    response_add: dict[str, str] = {}
    response_default: dict[str, str] = {}

    def withhold(self, name: str) -> None:
        """Remove a request field if the original sets it to a value that cannot be translated.

        Otherwise, backends would trust the value that the client sends. Fields that the balancer writes itself are not
        removed.
        """
        lower = name.lower()
        if lower.isascii() and lower not in (*UNEDITABLE_FIELDS, *SET_ONLY_FIELDS) and not is_written(lower):
            self.request[name] = ""


class Rule(Struct):
    """A route. `action` and `settings` have the keys of a route in our configuration.

    `to_https`: the rule redirects requests to the same URL with https. `site`: the heading of its site. `needs_login`:
    the rule answers with 403, because the balancer cannot make the check that the original requires.
    """

    match: Match
    action: dict[str, Any]
    settings: dict[str, Any] = field(default_factory=dict)
    headers: Edits = field(default_factory=Edits)
    name: str = ""
    place: Place | None = None
    site: str = ""
    notes: list[str] = field(default_factory=list)
    to_https: bool = False
    needs_login: bool = False

    def copy(self, match: Match) -> Rule:
        return replace(deepcopy(self), match=match)

    def same_effect(self, other: Rule) -> bool:
        """Whether both rules do the same with a request, whatever their conditions are."""
        mine = (self.action, self.settings, self.headers, self.to_https)
        return mine == (other.action, other.settings, other.headers, other.to_https)


class Part(Struct):
    """A part of our configuration. `settings` has its keys and values. `notes` become comments above the part."""

    settings: dict[str, Any]
    place: Place | None = None
    notes: list[str] = field(default_factory=list)
    site: str = ""  # the heading of its site


class Pool(Part):
    """A pool. `negotiates`: the original lets the backends choose between HTTP/2 and HTTP/1.1 by ALPN."""

    negotiates: bool = False


class Listener(Struct):
    """A listener with its rules in order of priority.

    If `secure` is set, and `tls` has neither `certificates` nor `acme`, the listener has no certificates yet. Then
    `hosts` has the names for which it needs them. `http2_for_grpc` is the value of `http2` if it has a route for gRPC.
    """

    name: str
    bind: list[str]
    secure: bool = False
    certificates: list[dict[str, str]] = field(default_factory=list)
    tls: dict[str, Any] = field(default_factory=dict)
    settings: dict[str, Any] = field(default_factory=dict)
    rules: list[Rule] = field(default_factory=list)
    hosts: list[str] = field(default_factory=list)
    place: Place | None = None
    notes: list[str] = field(default_factory=list)
    http2_for_grpc: dict[str, Any] | str = "on"

    @property
    def is_restricted(self) -> bool:
        """Whether it keeps some clients out. Other listeners must then not serve its routes by default."""
        is_local = all(address.startswith(("127.", "[::1]", "unix:")) for address in self.bind)
        return is_local or "client_ca" in self.tls or not self.settings.keys().isdisjoint(ACCESS)


class Http3Offer(Struct):
    """HTTP/3 at one address of the original. `port` is the public port, and `streams` the original's limit, or ""."""

    place: Place
    port: int | None = None
    streams: str = ""


def accept_proxy_protocol(listener: Listener, proxies: list[str]) -> None:
    """Let `proxies` report the addresses of clients with the PROXY protocol. An empty list means all networks."""
    if not proxies:
        listener.notes.append("proxy_protocol: write only the addresses of the load balancers in front.")
    listener.settings["proxy_protocol"] = proxies or ["0.0.0.0/0", "::/0"]


def limit_trust(listener: Listener, *, scheme: bool, host: bool) -> None:
    """Let `trusted_proxies` report only the address, and what else the original has believed."""
    if host or not scheme:
        listener.settings["trusted_for"] = ["address", *["scheme"] * scheme, *["host"] * host]
    if not host:
        listener.notes.append("trusted_for: add `host` if the proxy rewrites Host, and sets X-Forwarded-Host itself.")


def note_proxy(listener: Listener, place: Place, plan: Plan) -> None:
    """Add a note that a listener seems to be behind a proxy, and that the user must add the proxy's network."""
    if not listener.settings.keys() & {"trusted_proxies", "proxy_protocol"}:
        note = "A proxy seems to stand in front. Write its network, such as `trusted_proxies: 10.0.0.0/8`."
        listener.notes.append(note)
        plan.omit(place, "a proxy seems to stand in front: write its network into `trusted_proxies`", Loss.TASK)


class Plan(Struct):
    """Everything that a reader found in the original.

    `streams` has the listeners for TCP and UDP, which have no rules. `sites` maps the heading of each site to its first
    line. `needless` has the directives that the balancer does not need, with the reasons. `remarks` are about the whole
    result.
    """

    product: str
    source: str = ""
    listeners: list[Listener] = field(default_factory=list)
    streams: list[Listener] = field(default_factory=list)
    http3: dict[str, Http3Offer] = field(default_factory=dict)  # by UDP address, in the form of `bind`
    pools: dict[str, Pool] = field(default_factory=dict)
    maps: dict[str, dict[str, Any]] = field(default_factory=dict)
    settings: dict[str, Any] = field(default_factory=dict)
    sites: dict[str, Place] = field(default_factory=dict)
    omissions: list[Omission] = field(default_factory=list)
    needless: dict[str, str] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)
    blocks: dict[tuple[str, int], list[Place]] = field(default_factory=dict)  # the blocks around each line of a file
    network_files: dict[str, list[str]] = field(default_factory=dict)  # the present networks, by `file:PATH`
    unread: list[str] = []  # a sentence for each included file that is left out
    original: str = ""  # the text of all files of the original

    def enclose(self, block: Place, inner: Place) -> None:
        """Record that the line `inner` is directly inside `block`. Comments about the line go to this block's part."""
        known = self.blocks.setdefault((inner.file, inner.line), [])
        if block not in known:
            known.append(block)

    def omit(self, place: Place, advice: str, loss: Loss = Loss.DETAIL) -> None:
        """Add a note that a part of the original is left out."""
        omission = Omission(place, advice, loss)
        if omission not in self.omissions:
            self.omissions.append(omission)

    def skip(self, name: str, reason: str) -> None:
        self.needless[name] = reason

    def omissions_by_site(self) -> dict[str, list[Omission]]:
        """Map the heading of each site to its omissions, the worst first.

        Omissions outside of sites have the key "".
        """
        found: dict[str, list[Omission]] = {}
        for each in sorted(self.omissions, key=lambda each: (each.loss, each.place.file, each.place.line)):
            place = each.place
            starts = [(at.line, heading) for heading, at in self.sites.items() if at.file == place.file]
            _, heading = max((start for start in starts if start[0] <= place.line), default=(0, ""))
            found.setdefault(heading, []).append(each)
        return found

    def remark(self, text: str) -> None:
        if text not in self.remarks:
            self.remarks.append(text)

    def advise(self, text: str) -> None:
        self.remark(Task(text))

    def warn(self, text: str) -> None:
        self.remark(Noticeable(text))

    def note_copy(self, path: str) -> None:
        self.advise(f"The entries of {path} are copied. Import again if it changes.")

    def ran_as(self, user: str, group: str = "") -> None:
        """Keep the original's user. If this machine lacks it, another account must keep the workers from being root."""
        if not user:
            return
        if has_user(user):
            self.settings["user"] = str(user)
            if group != user and has_group(group):
                self.settings["group"] = str(group)
            return
        other = self.settings["user"] = "balancer" if has_user("balancer") else "nobody"
        self.advise(f"{self.product} ran as the user {user}, which this machine lacks. So `user` is {other}.")
