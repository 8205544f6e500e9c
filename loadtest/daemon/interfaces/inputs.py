"""The input files of the rows. They grow with `Size`, and are the same in each run."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from ipaddress import IPv4Address
from pathlib import Path
from random import Random
from typing import Any

import yaml


@dataclass(frozen=True, slots=True)
class Size:
    """Each pool has a host with two routes. `lines` are those of the address list and of the access log."""

    pools: int
    keys: int
    lines: int

    @property
    def calls(self) -> int:
        """How often a row repeats a small call."""
        return self.keys // 15


# The files of other products, in parts. A part with {n} is repeated for each site, of which there is one for
# three pools.
_FOREIGN = {
    "nginx.conf": [
        "events {{}}\nhttp {{\n",
        """upstream app{n} {{ least_conn; server {a}; server {b} weight=2; }}
server {{
  listen 127.0.0.1:8080;
  server_name shop{n}.test;
  location /admin {{ allow 127.0.0.0/8; deny all; proxy_pass http://app{n}; }}
  location / {{ proxy_set_header Host $host; proxy_pass http://app{n}; }}
}}
""",
        "}}\n",
    ],
    "haproxy.cfg": [
        """defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s
frontend web
  bind 127.0.0.1:8080
  http-request deny if {{ path_beg /admin }} !{{ src 127.0.0.0/8 }}
""",
        "  acl shop{n} hdr(host) -i shop{n}.test\n  use_backend app{n} if shop{n}\n",
        "backend app{n}\n  balance leastconn\n  server a {a} check\n  server b {b} check weight 2\n",
    ],
    "Caddyfile": [
        "",
        """http://shop{n}.test:8080 {{
  @outside {{
    path /admin*
    not remote_ip 127.0.0.0/8
  }}
  respond @outside 403
  reverse_proxy {a} {b}
}}
""",
    ],
    "traefik.yaml": [
        "http:\n  middlewares:\n    inside: {{ipAllowList: {{sourceRange: [127.0.0.0/8]}}}}\n  routers:\n",
        """    shop{n}: {{rule: "Host(`shop{n}.test`)", service: app{n}}}
    admin{n}: {{rule: "Host(`shop{n}.test`) && PathPrefix(`/admin`)", service: app{n}, middlewares: [inside]}}
""",
        "  services:\n",
        """    app{n}: {{loadBalancer: {{servers: [{{url: "http://{a}"}}, {{url: "http://{b}"}}]}}}}\n""",
    ],
}


def _site(pools: int, backends: Sequence[str], first_weight: int) -> dict[str, Any]:
    """The third backend is in every tenth pool, and only the pool `deployed` has the fourth."""
    site: dict[str, Any] = {"routes": [], "pools": {}}
    for n in range(pools):
        hosts, pool = [f"shop{n}.test"], f"app{n}"
        admin = {"name": f"admin{n}", "match": {"hosts": hosts, "path_prefix": "/admin"}, "allow": ["127.0.0.0/8"]}
        shop = {"name": f"shop{n}", "match": {"hosts": list(hosts)}, "headers": {"request": {"set": {"X-Shop": pool}}}}
        site["routes"] += [admin | {"pool": pool}, shop | {"pool": pool}]
        members = [{"name": name, "address": address} for name, address in zip("ab", backends, strict=False)]
        if n % 10 == 0:
            members.append({"name": "c", "address": backends[2]})
        site["pools"][pool] = {"backends": members}
    site["pools"]["deployed"] = {"backends": [backends[3]]}
    site["routes"].append({"name": "deployed", "match": {"hosts": ["deployed.test"]}, "pool": "deployed"})
    site["pools"]["app0"]["backends"][0]["weight"] = first_weight
    return site


def _address_list(lines: int, seed: int) -> str:
    numbers = Random(seed).sample(range(11 << 24, 100 << 24), lines)
    return "".join(f"{IPv4Address(number)}\n" for number in numbers)


def _access_log(lines: int) -> str:
    rng, text = Random(1), []
    for n in range(lines):
        time = datetime.fromtimestamp(1_800_000_000 + n / 200, UTC).isoformat()
        line = {"time": time, "pool": "app0", "backend": rng.choice("abc"), "status": 200}
        text.append(json.dumps(line | {"total_ms": round(rng.lognormvariate(3, 0.5), 1)}) + "\n")
    return "".join(text)


def write_inputs(folder: Path, size: Size, backends: Sequence[str]) -> None:
    site = _site(size.pools, backends, 1)
    listeners = {"web": {"bind": "127.0.0.1:8080", "deny": [{"file": "banned.txt"}]}}
    files = {
        "site.yaml": yaml.safe_dump(site),
        "edited.yaml": yaml.safe_dump(_site(size.pools, backends, 2)),
        "whole.yaml": yaml.safe_dump(site | {"listeners": listeners}),
        "banned.txt": _address_list(size.lines, 1),
        "banned-2.txt": _address_list(size.lines, 2),
        "note.txt": "a small secret\n",
        "access.log": _access_log(size.lines),
    }
    for name, parts in _FOREIGN.items():
        files[name] = "".join(
            part.format(n=n, a=backends[0], b=backends[1])
            for part in parts
            for n in range(size.pools // 3 if "{n}" in part else 1)
        )
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
