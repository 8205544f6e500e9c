"""Labels that people use with Traefik: the balancer accepts all of them."""

import pytest

from tests.support.containers.labelled import Made, container, with_file

LISTENERS = {
    "web": {"bind": "127.0.0.1:80"},
    "websecure": {"bind": "127.0.0.1:443", "tls": {"certificates": [{"cert": "a", "key": "b"}]}},
}

AUTOMATION = """
traefik.http.routers.n8n.rule=Host(`n8n.example.com`)
traefik.http.routers.n8n.tls=true
traefik.http.routers.n8n.entrypoints=web,websecure
traefik.http.routers.n8n.tls.certresolver=mytlschallenge
traefik.http.middlewares.n8n.headers.SSLRedirect=true
traefik.http.middlewares.n8n.headers.STSSeconds=315360000
traefik.http.middlewares.n8n.headers.browserXSSFilter=true
traefik.http.middlewares.n8n.headers.contentTypeNosniff=true
traefik.http.middlewares.n8n.headers.forceSTSHeader=true
traefik.http.middlewares.n8n.headers.SSLHost=example.com
traefik.http.middlewares.n8n.headers.STSIncludeSubdomains=true
traefik.http.middlewares.n8n.headers.STSPreload=true
traefik.http.routers.n8n.middlewares=n8n@docker
"""
BELOW_A_PATH = """
traefik.http.routers.site.rule=Host(`example.com`) && (Path(`/app`) || PathPrefix(`/app/`))
traefik.http.routers.site.priority=1000
traefik.http.routers.site.entrypoints=websecure
traefik.http.middlewares.site-slash.redirectregex.regex=^(https?://[^/]+/app)$
traefik.http.middlewares.site-slash.redirectregex.replacement=${1}/
traefik.http.middlewares.site-strip.stripprefix.prefixes=/app
traefik.http.routers.site.middlewares=site-slash,site-strip
"""
TWO_ROUTERS = """
traefik.http.routers.api.rule=Host(`a.example`)
traefik.http.routers.api.entrypoints=websecure
traefik.http.routers.api.tls.certresolver=le
traefik.http.routers.api.tls.domains[0].main=a.example
traefik.http.routers.api-http.rule=Host(`a.example`)
traefik.http.routers.api-http.entrypoints=web
traefik.http.routers.api-http.middlewares=to-https
traefik.http.middlewares.to-https.redirectscheme.scheme=https
traefik.http.services.api.loadbalancer.server.port=8080
traefik.http.services.api.loadbalancer.healthcheck.path=/readyz
traefik.http.services.api.loadbalancer.healthcheck.interval=5s
traefik.http.services.api.loadbalancer.healthcheck.timeout=2s
traefik.http.services.api.loadbalancer.sticky.cookie=false
"""
CLOUD = """
traefik.http.routers.cloud.rule=Host(`cloud.example`)
traefik.http.routers.cloud.entrypoints=websecure
traefik.http.routers.cloud.middlewares=dav,secure
traefik.http.middlewares.dav.redirectregex.permanent=true
traefik.http.middlewares.dav.redirectregex.regex=^https://(.*)/.well-known/(card|cal)dav
traefik.http.middlewares.dav.redirectregex.replacement=https://${1}/remote.php/dav/
traefik.http.middlewares.secure.headers.customFrameOptionsValue=SAMEORIGIN
traefik.http.middlewares.secure.headers.framedeny=true
traefik.http.middlewares.secure.headers.referrerPolicy=no-referrer
traefik.http.middlewares.secure.headers.sslProxyHeaders.X-Forwarded-Proto=https
traefik.http.middlewares.secure.headers.customResponseHeaders.X-Robots-Tag=none
"""


@pytest.mark.parametrize(
    ("labels", "routes"),
    [
        (AUTOMATION, {"n8n": ["websecure"]}),
        (BELOW_A_PATH, {"site:1": ["websecure"], "site": ["websecure"]}),
        (TWO_ROUTERS, {"api": ["websecure"], "api-http:1": ["web"]}),
        (CLOUD, {"cloud:1": ["websecure"], "cloud": ["websecure"]}),
    ],
)
def test_labels_of_real_applications_are_supported(labels: str, routes: dict[str, list[str]]) -> None:
    made = Made(container("a", *labels.strip().splitlines()), file=with_file(listeners=LISTENERS))
    assert made.problems == []
    assert {name: made.listeners(name) for name in made.routes if name != "own"} == routes
