"""For each product, a file that names only a port and a backend, and requests that show the product's defaults."""

from tests.integration.imports import caddy, haproxy, nginx, traefik
from tests.integration.imports.sites import FAULT, NEAR, Asked, Surroundings

REQUESTS = (
    Asked("/", NEAR),
    Asked("/a%20b/c;d?to=a%26b&to=c+d&empty", NEAR),
    Asked("/?long=" + "x" * 7000, NEAR),
    Asked("/", NEAR, fields=(("X-Kind", "x" * 7000),)),
    *(Asked("/", NEAR, method) for method in ("HEAD", "OPTIONS", "PATCH", "PROPFIND", "PURGE")),
    Asked("/", NEAR, "POST", body="item=7"),
    Asked("/", NEAR, "POST", body="item=7&count=2", is_chunked=True),
    Asked("/", NEAR, "DELETE", ((FAULT, "0.2s"),)),
    *(
        Asked("/", NEAR, method, ((FAULT, status),))
        for method, status in (("GET", "502"), ("DELETE", "503"), ("GET", "504"))
    ),
    Asked("/", NEAR),
)
SLOW = (Asked("/export", NEAR, "DELETE", ((FAULT, "63s"),)),)


def files(product: str, around: Surroundings) -> dict[str, str]:
    """Return the texts of the files, by their names."""
    bind, backend, folder = f"127.0.0.1:{around.port}", f"127.0.0.1:{around.ports[0]}", around.folder
    return {
        "nginx": {
            nginx.FILE: f"""
user root; daemon off; pid {folder}/pid; error_log {folder}/log;
events {{ }}
http {{
    access_log off; client_body_temp_path {folder}; proxy_temp_path {folder};
    server {{ listen {bind}; location / {{ proxy_pass http://{backend}; }} }}
}}
"""
        },
        "haproxy": {haproxy.FILE: f"listen web\n    mode http\n    bind {bind}\n    server one {backend}\n"},
        "caddy": {
            caddy.FILE: f"{{\n admin off\n}}\nhttp://:{around.port} {{\n bind 127.0.0.1\n reverse_proxy {backend}\n}}\n"
        },
        "traefik": {
            traefik.FILE: f"""
entryPoints: {{web: {{address: '{bind}', transport: {{lifeCycle: {{graceTimeOut: 1s}}}}}}}}
global: {{checkNewVersion: false}}
providers: {{file: {{filename: {folder}/dynamic.yml}}}}
""",
            "dynamic.yml": f"""
http:
  routers: {{all: {{rule: "PathPrefix(`/`)", service: app}}}}
  services: {{app: {{loadBalancer: {{servers: [{{url: "http://{backend}"}}]}}}}}}
""",
        },
    }[product]
