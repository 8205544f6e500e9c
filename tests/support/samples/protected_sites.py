"""One small site of each product, with a login, an address list and two applications."""

HASH = "$2y$04$" + "a" * 21 + "." + "a" * 30 + "."

SITES = {
    "nginx.conf": r"""limit_req_zone $binary_remote_addr zone=all:1m rate=5r/s;
upstream app { server app1:81 weight=2; server app2:81; }
server {
  listen 8080;
  server_name shop.test www.shop.test;
  client_max_body_size 5m;
  add_header X-Site shop always;
  location /admin { allow 10.0.0.0/8; deny all; proxy_pass http://app; }
  location ^~ /staff/ { auth_basic Staff; auth_basic_user_file /etc/users; proxy_pass http://app; }
  location ~ \.bak$ { return 403; }
  location /api/ { limit_req zone=all; proxy_pass https://api:82/v2/; }
  location / { proxy_pass http://app; }
}
""",
    "haproxy.cfg": r"""userlist staff
  user ann password 'HASH'
frontend web
  bind :8080
  acl office src 10.0.0.0/8
  http-request deny if { path_beg /admin } !office
  http-request deny if { path_end .bak } { hdr(host) -i shop.test }
  http-response set-header X-Site shop
  use_backend api if { path_beg /api }
  default_backend app
backend api
  timeout server 5s
  server one api:82
backend app
  http-request auth if { path_beg /staff/ } !{ http_auth(staff) }
  server one app1:81 weight 2
  server two app2:81
""".replace("HASH", HASH),
    "Caddyfile": r"""http://shop.test:8080 {
  @outside {
    path /admin*
    not remote_ip 10.0.0.0/8
  }
  respond @outside 403
  basic_auth /staff/* {
    ann HASH
  }
  header X-Site shop
  handle_path /api/* {
    respond /private 403
    reverse_proxy https://api:82
  }
  reverse_proxy app1:81 app2:81
}
""".replace("HASH", HASH),
    "dynamic.yml": r"""http:
  routers:
    admin:
      rule: Host(`shop.test`) && PathPrefix(`/admin`)
      middlewares: [office]
      service: app
    staff:
      rule: Host(`shop.test`) && (PathPrefix(`/staff/`) || Path(`/me`))
      middlewares: [both]
      service: app
    rest:
      rule: Host(`shop.test`)
      service: app
  middlewares:
    office: {ipAllowList: {sourceRange: [10.0.0.0/8]}}
    login: {basicAuth: {users: ['ann:HASH']}}
    both: {chain: {middlewares: [login, office]}}
  services:
    app: {loadBalancer: {servers: [{url: "http://app1:81"}]}}
""".replace("HASH", HASH),
}
