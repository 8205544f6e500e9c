"""Valid parts for `edited_sites`, which together have each key of the schema that its usual parts lack."""

_AT = "name: NAME, match: {hosts: [NAME.test]}"
_CONDITIONS = (
    "hosts: a.test, methods: GET, headers: {A: b}, headers_regex: {B: c},"
    " query: {a: b}, query_regex: {b: c}, cookies: {a: b}, cookies_regex: {b: c}, client: 10.0.0.0/8,"
    " values: {'{port}': '80'}, values_regex: {'{scheme}': http}, conditions: mobile, any: [{path: /a}, {path: /b}],"
    " not: {methods: PUT}"
)
_RULES = (
    "require: {sub: '*'}, emails: a@a.test, domains: a.test, groups: staff, admit: both, groups_claim: roles,"
    " unverified_emails: true, unmarked_emails: true, user: email, leeway: 5s, headers: {X-Id: sub}"
)
_PROVIDER = "issuer: 'https://id.example.com', discovery_url: 'https://id.example.com/about', ca: ca.pem, pool: p1"
_EDITS = "{set: {X-A: a}, add: {X-B: b}, default: {X-C: c}, remove: [X-D]}"
_SHARED = (
    "cors: {origins: 'https://a.test', methods: PUT, headers: X-A, expose: X-B, credentials: true, max_age: 1m},"
    " compress: {algorithms: gzip, types: text/html, min_size: 2KiB},"
    f" error_pages: {{other: error.html, backend_errors: on}}, headers: {{request: {_EDITS}}}"
)
_CLIENT = "client_id: NAME, groups: staff"


def _route(keys: str) -> str:
    return f"{{{_AT}, {keys}}}"


def _pool(keys: str) -> str:
    return f"{{backends: [10.0.0.1:PORT, 10.0.0.2:80], {keys}}}"


def _listeners(keys: str) -> str:
    return f"{{web: {{bind: 8080}}, more: {{{keys}}}}}"


ROUTES = (
    f"{{name: NAME, match: {{path: /a, {_CONDITIONS}}}, pool: POOL}}",
    _route(f"pool: POOL, {_SHARED}"),
    _route(f"pool: POOL, access_log: {{path: NAME.log, skip: {{{_CONDITIONS}, status: 200, faster_than: 1s}}}}"),
    *(_route(f"pool: POOL, access_log: {{skip: {{{key}: /a}}}}") for key in ("path", "path_prefix", "path_regex")),
    _route("pool: POOL, access_log: {path: NAME.log, format: json, fields: {site: NAME}}"),
    _route("split: {read: p0, write: p1}, priority: 2, max_body: 1MiB, retry_non_idempotent: true, hedge: off"),
    _route("split: {weights: {p0: 1, p1: 2}, by: '{client}'}, upgrades: DERP, rewrite_responses: on"),
    _route("redirect: {to: /a, status: 302}"),
    _route("respond: {status: 404, content_type: text/html, headers: {X-A: a}, internal: true}"),
    _route(
        "files: {root: /srv/NAME, index: a.html, default_extension: .html, fallback_root: /srv/old,"
        " fallback_file: /a.html, listing: {format: json, hide: '*.log'}, links: owner, sendfile: true}"
    ),
    _route("files: {root: /srv/NAME, php: php}"),
    _route("pool: POOL, timeouts: {connect: 1s, first_byte: 2s, body_idle: 3s, attempt: 4s}"),
    _route("pool: POOL, internal_files: {/private: /srv/files}, internal_deny: '.*[.]key'"),
    _route("pool: POOL, rewrite: {strip_prefix: /a, replace_prefix: /b, regex: '/b/(.*)', to: '/c/{1}'}"),
    _route(
        "pool: p0, mirror: {pool: p1, share: 5%, unsafe_methods: true, body: true, max_body: 1KiB, max_in_flight: 5,"
        " timeout: 1s}"
    ),
    _route(
        "pool: POOL, cache: {time: 1m, times: {404: 5s}, bypass: '{query.fresh}', bypass_cookies: id,"
        " ignore_cookies: ga, stale_while_revalidate: 5s, stale_if_error: 1m, wait: 1s, key: '{path}'}"
    ),
    "{name: NAME, match: {path_prefix: /NAME}, pool: POOL, guarded_paths: refuse, rewrite: {strip_prefix: /NAME}}",
    "{name: NAME, match: {path_prefix: /NAME}, pool: POOL, bypasses: ROUTE}",
)
GUARDED_ROUTES = tuple(
    f"{{name: NAME, match: {{hosts: [NAME.test], path_prefix: /NAME}}, pool: POOL, {keys}}}"
    for keys in (
        "allow: 10.0.0.0/8, satisfy: any, basic_auth: {users: ['a:{PLAIN}ab12'], realm: NAME}",
        (
            "forward_auth: {pool: p1, path: /a, copy_headers: X-Who, user: X-Who, sign_in: /in, timeout: 1s,"
            " headers: {set: {X-A: a}}}"
        ),
        f"jwt: {{{_PROVIDER}, {_RULES}, audiences: a, token_file: token, from_header: X-Token, from_cookie: token}}",
        "jwt: [{issuer: a, audiences: a, keys_file: keys}, {issuer: b, audiences: b, keys_url: 'https://b.test/k'}]",
        (
            "python: {function: 'a.py:f', pools: p1, values: {a: '{host}'}, body: 1KiB, timeout: 1s, concurrency: 2,"
            " interpreter: /bin/python}"
        ),
    )
) + tuple(
    _route(f"pool: p15, oidc: {{{keys}}}")
    for keys in (
        (
            f"{_PROVIDER}, {_RULES}, client_id: NAME, client_secret: a, client_auth_method: client_secret_post,"
            " parameters: {prompt: login}, scopes: groups, callback_path: /back,"
            " logout_url: 'https://id.example.com/out', logout_path: /out, after_logout: /bye,"
            " lifetime: 1h, secret_file: secret"
        ),
        (
            f"issuer: 'https://id.example.com', {_CLIENT}, client_secret_file: secret, cookie_domain: NAME.test,"
            " callback_url: 'https://NAME.test/back'"
        ),
    )
)
POOLS = (
    (
        "{backends: [{address: '10.0.0.1:PORT', name: a, was: b, weight: 2, max_connections: 5, check_port: 81},"
        " {address: '10.0.0.2:80', backup: true}], ordered_backups: true, close_on_failback: true, health_check: /}"
    ),
    _pool("strategy: consistent_hash, hash_balance_factor: 150, proxy_protocol: v2, tunnel_idle: 1m, hedge: 1s"),
    _pool("slow_start: 5s, panic_threshold: 10%, queue_timeout: 1s, queue_max: 5, adaptive_concurrency: on"),
    _pool("host: backend, fair_by: '{client}', respect_retry_after: 5s, buffer_requests: on, buffer_responses: off"),
    _pool("sticky: {by: cookie, path: /a, domain: a.test, same_site: lax, max_age: 1h, secret_file: secret}"),
    _pool("sticky: {header: X-Session, ends_after: 5m}"),
    _pool("sticky: {application_cookie: ID, start_grace: 5s}"),
    _pool("protocol: http2, http2: {share: true, max_streams: 5}, health_check: {type: grpc, service: a.B}"),
    _pool(
        "tls: {ca: ca.pem, server_name: a.test, ciphers: DEFAULT, renegotiation: true, require_close_notify: false,"
        " cert: a.pem, key: a.key}"
    ),
    _pool(
        "timeouts: {first_byte: 5s, body_idle: 5s, attempt: 9s},"
        " keepalive: {idle: 1s, max_idle: 5, max_requests: 9, max_age: 1m}"
    ),
    _pool(
        "health_check: {path: /a, method: POST, host: a.test, headers: {X-A: a}, body: a, expect_status: 200,"
        " expect_text: ok, protocol: http1, port: 81, tls: {verify: false}, interval: 9s, fast_interval: 2s,"
        " timeout: 1s, healthy_after: 1, unhealthy_after: 2}"
    ),
    _pool("health_check: {type: tcp, send: ping, expect_text: pong}"),
    _pool("health_check: {type: tcp, send_hex: '01', expect_hex: '02'}"),
    _pool("health_check: {type: dns, name: a.test}"),
    _pool("health_check: {role: primary}"),
    _pool(
        "outlier_detection: {mode: observe, consecutive_failures: 3, failure_rate: false, latency: true,"
        " silent_after: 1s, window: 20s, base_ejection: 5s, max_ejection: 1m, max_ejected: 30%}"
    ),
    _pool("retry: {attempts: 2, when: [reset], budget: 5%, budget_min: 1, wait: 1s}"),
    _pool("fastcgi: {root: /srv, index: app.php, params: {A: b}}"),
    (
        "{backends_from: {kubernetes: {service: a, port: http, namespace: b, kubeconfig: c, context: d,"
        " max_connections: 5}}}"
    ),
)
_ACME = "agree_to_terms: true, hosts: a.example.com"
LISTENERS = (
    _listeners(
        "bind: {path: /run/a.sock, mode: '0660'}, trusted_proxies: unix, trusted_for: address, half_close: allow,"
        " request_id: replace, ambiguous_path: keep, http10_keepalive: true, forwarded: true, proxy_protocol: unix,"
        f" rate_limits: slow, access_log: more.log, {_SHARED}"
    ),
    _listeners(
        "bind: 8081, http2: {max_streams: 5, max_age: 1m},"
        " timeouts: {head: 5s, body_idle: 5s, keepalive_idle: 5s, send: 5s},"
        " limits: {head_bytes: 32KiB, header_count: 50, uri_bytes: 4KiB, max_body: 1MiB, max_connections: 99,"
        " max_connections_per_client: 9, max_requests_per_connection: 9, extra_methods: FOO}"
    ),
    (
        "{web: {bind: 8080, allow: 10.0.0.0/8, deny: 10.0.0.1, satisfy: any, basic_auth: users, forward_auth: p1,"
        " jwt: {issuer: 'https://id.example.com', audiences: a, from_header: X-Token}}}"
    ),
    "{web: {bind: 8080, oidc: {issuer: 'https://id.example.com', client_id: a, groups: staff}}}",
    "{web: {bind: 8080, guarded_paths: refuse, bypasses: r0}, inner: {bind: 8081, allow: 10.0.0.0/8}}",
    _listeners(
        "bind: 8443, tls: {certificates: [{cert: a.pem, key: a.key}], min_version: '1.3', client_ca: ca.pem,"
        " client_auth: optional, passthrough: {vpn.test: p1}}"
    ),
    _listeners(
        f"bind: 443, http3: {{max_streams: 5, max_age: 1m, port: 443}}, tls: {{acme: {{{_ACME}, email: a@example.com,"
        " authority: 'https://ca.test/d', authority_ca: ca.pem, external_account: {key_id: a, key_file: key},"
        " key_type: rsa, challenge: dns, dns_program: ./dns, storage: /var/certificates, shared_secret_file: secret}}"
    ),
    _listeners(
        f"bind: 443, tls: {{acme: {{{_ACME}, challenge: dns, dns_provider: {{name: cloudflare, resolvers: 10.0.0.53,"
        " name_servers: 10.0.0.54, delay: 5s,"
        " settings: {auth_token: {env: TOKEN}, zone_id: {value: a}, auth_username: {file: user}}}}}"
    ),
    _listeners(
        "bind: 5432, tcp: {pool: p1, server_names: {db.test: p2}, alpn: h2},"
        " tls: {certificates: [{cert: a.pem, key: a.key}]}"
    ),
    _listeners("bind: 53, udp: {pool: p1, mode: query, idle: 5s, answers: 1, retry_after: 2s, max_sessions: 99}"),
)
SECTIONS = (
    (
        "user: www\ngroup: www\nruntime_dir: /run/a\nvia: a\nmax_connections: 999\nwatch: true\nshutdown_delay: 1s\n"
        "certificate_dirs: /etc/letsencrypt\n"
        "shutdown_grace: 9s\ntunnel_grace: 9s\nrate_limit_clients: 9999\nbuffer_space: 1GiB"
    ),
    "log: {level: debug, format: json, access: all.log}",
    "tracing: {collector: 'https://a.test', sample: 5%, follow_clients: true, service_name: a, headers: {A: b}, ca: a}",
    "notify: {url: 'https://a.test/hook', format: json, after: 5s, ca: ca.pem}",
    "notify: {url_file: hook}",
    "admin: {bind: '127.0.0.1:9902', token_file: a, read_token_file: b, hosts: [a.test]}\nmetrics: {bind: 9910}",
    "dns: {refresh: 5s, grace: 5s}",
    "cache: {max_response: 1MiB}",
    "maps: {tier: {of: '{host}', values_regex: {'a.*': gold}}}",
    (
        "rate_limits: {slow: {requests: 5/s, burst: 9, by: '{host}', wait: 1s, mode: observe, share: cluster},"
        " new: {connections: 5/s}, busy: {concurrent: 5}}"
    ),
    (
        "containers: {api: 'unix:/run/a.sock', expose_all: true, before: r0, entry_points: {web: web},"
        " default_host: '{name}.test', defaults: traefik, file_labels: {traefik.http.middlewares.a.compress: 'true'},"
        " network: a, published_ports: true, host: a.test}"
    ),
)
CLUSTERS = (
    (
        "coordination: {etcd: {endpoints: ['https://10.0.0.9:2379'], token_file: token, user: a, password_file: b,"
        " name: c, insecure: false, tls: {ca: ca.pem, server_name: a.test, cert: a.pem, key: a.key}}}\n"
    ),
    *(
        "coordination: {embedded: {members: [10.0.0.1, 10.0.0.2, 10.0.0.3], address: 10.0.0.1, token_file: token}}\n"
        f"floating_address: {{addresses: 10.0.0.100, {keys}}}\n"
        for keys in ("interface: eth0", "command: move, takeover: 20s")
    ),
    (
        "coordination: {embedded: {members: {a: '10.0.0.1:2380'}, name: a, client: '127.0.0.1:2379',"
        " bind: '0.0.0.0:2380', data_dir: /var/a, token_file: token, insecure: false, join: false, engine: paxos,"
        " heartbeat: 60ms, election: 600ms, auto_compaction: false, progress_interval: 5s,"
        " tls: {ca: ca.pem, cert: a.pem, key: a.key, client_auth: required, required: true},"
        " zookeeper: {bind: '127.0.0.1:2181', superuser: 'a:W6ph5Mm5Pz8GgiULbPgzG37mj9g=', min_session_timeout: 5s,"
        " max_session_timeout: 50s}}}\n"
    ),
    (
        "admin: {token_file: token}\n"
        "coordination: {embedded: {members: {a: '10.0.0.1:2380'}, name: a,"
        " data_dir: /var/a, peer_secret_file: secret}}\n"
    ),
)
