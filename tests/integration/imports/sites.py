"""Random sites: what all products have in common.

The paths and patterns come from a small set, so that the parts of a site often overlap.
"""

from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

PATHS = ("/", "/api", "/api/", "/api/v1/", "/admin", "/admin/", "/static/", "/private/", "/docs", "/docs/new/")
LONGER = "x"  # makes /api to /apix, which is another part of the site here
ENDINGS = ("", LONGER, "/", "/page", "/photo.jpg", "/run.php", "/page?x=1&y=%20", "/.env", "/a%2Fb")
PAGES = ("/", "/index.html", "/about.html", "/about", "/missing", "/photo.jpg", "/run.php", "/user/17", "/login")
NEAR, FAR = "127.0.1.5", "127.0.2.5"  # clients inside and outside of the network that sites allow or refuse
NETWORK = "127.0.1.0/24"
RELEASE = "/release"  # backends name the rest of such a path in X-Accel-Redirect
KEY = "k3y"  # the value of a field that some sites ask for
USER = "Basic YW5uYTpzZWNyZXQ="  # anna:secret
WRONG = "Basic YW5uYTp3cm9uZw=="
USERS_FILE = "anna:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n"
SCRIPT = """<?php
header('X-Connection: 1');
$fields = [];
foreach (getallheaders() as $name => $value) $fields[] = [$name, $value];
$path = strstr(__FILE__, '/html/') . ' ' . ($_SERVER['PATH_INFO'] ?? '') . ' ' . $_SERVER['REQUEST_URI'];
echo json_encode(['line' => "{$_SERVER['REQUEST_METHOD']} $path HTTP/1.1", 'fields' => $fields]);
"""
"""Answers with the request, as the backends do."""
FAULT = "X-Fault"  # tells a backend what to do: answer with a status, `reset`, or wait for a time such as `2s`
METHODS = ("GET", "GET", "GET", "GET", "HEAD", "POST", "DELETE")


@dataclass(frozen=True)
class Asked:
    """A request of the client with the address `source`."""

    target: str
    source: str
    method: str = "GET"
    fields: tuple[tuple[str, str], ...] = ()
    body: str = ""  # of a POST
    is_chunked: bool = False

    @property
    def slashed(self) -> Asked:
        """The same request with a slash at the end of its path."""
        path, mark, query = self.target.partition("?")
        return replace(self, target=f"{path}/{mark}{query}")

    def text(self, host: str) -> str:
        """The request as it is sent."""
        lines = [
            f"{self.method} {self.target} HTTP/1.1",
            f"Host: {host}",
            *(f"{name}: {value}" for name, value in self.fields),
        ]
        if self.is_chunked:
            return "\r\n".join(
                [*lines, "Transfer-Encoding: chunked", "", f"{len(self.body):x}", self.body, "0", "", ""]
            )
        length = [f"Content-Length: {len(self.body)}"] if self.method == "POST" else []
        return "\r\n".join([*lines, *length, "", self.body])


@dataclass(frozen=True)
class Site:
    """A site in the language of the original product. `parts` are its texts in the sections of the file."""

    host: str
    parts: tuple[str, ...]
    requests: tuple[Asked, ...]


@dataclass(frozen=True)
class Surroundings:
    """What sites can use: their own port, the ports of two backends and of a login service, and a folder with pages,
    users, PHP scripts in `html` and the socket of PHP.
    """

    port: int
    ports: tuple[int, int]
    login: int
    folder: Path

    @property
    def php(self) -> Path:
        """The socket of PHP."""
        return self.folder / "php.sock"

    def fill(self) -> None:
        """Write the pages, the scripts and the file of users."""
        for page in (
            "index.html",
            "about.html",
            "photo.jpg",
            "static/photo.jpg",
            "docs/index.html",
            "docs/page.html",
        ):
            path = self.folder / "pages" / page
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"file {page}")
        (self.folder / "users").write_text(USERS_FILE)
        (self.folder / "html" / "docs").mkdir(parents=True, exist_ok=True)
        for script in ("index.php", "run.php", "docs/index.php"):
            (self.folder / "html" / script).write_text(SCRIPT)
        (self.folder / "html" / "photo.jpg").write_text("file photo.jpg")


def requests(rng: Random, paths: tuple[str, ...], count: int = 24) -> tuple[Asked, ...]:
    """Return requests for and near these paths, from clients of all kinds."""
    made: list[Asked] = []
    while len(made) < count:
        start = rng.choice((*paths, *PATHS)).rstrip("/")
        target = rng.choice(PAGES) if rng.random() < 0.3 else f"/{(start + rng.choice(ENDINGS)).lstrip('/')}"
        if rng.random() < 0.05:
            target = target.upper()
        fields = []
        if rng.random() < 0.5:
            fields.append(("Authorization", rng.choice((USER, USER, WRONG))))
        if rng.random() < 0.4:
            fields.append(("X-Key", rng.choice((KEY, KEY, "other"))))
        if rng.random() < 0.1:
            fields.append(("User-Agent", "badbot/1.0"))
        made.append(Asked(target, rng.choice((NEAR, FAR)), rng.choice(METHODS), tuple(fields)))
    return tuple(made)


def unusual_requests(site: Site) -> tuple[Asked, ...]:
    """Return variants of a site's first requests: with bodies, with a strange query, and one that fails."""
    first, second, third, fourth = (replace(each, method="GET") for each in site.requests[:4])
    return (
        replace(first, method="POST", body="item=7"),
        replace(second, method="POST", body="item=7", is_chunked=True),
        replace(third, target=third.target.partition("?")[0] + "?to=a%26b&to=c+d&empty"),
        replace(fourth, method="DELETE", fields=(*fourth.fields, (FAULT, "503"))),
    )
