# gRPC: each call goes to one of the backends, even if a client sends all its calls over one connection.
# If the backends offer reflection, try it with: grpcurl -plaintext 127.0.0.1:8080 list

listeners:
  web:
    bind: 127.0.0.1:8080
    http2: on  # clients of gRPC need it; with `tls`, it is on by default

routes:
  # The path of a call is /PACKAGE.SERVICE/METHOD. These calls only read, so another backend can safely repeat them.
  - name: catalog
    match: {path_prefix: /shop.Catalog}
    pool: services
    retry_non_idempotent: true

  # Streams can stay open and silent for days. Only the deadline of the client ends a call.
  - name: calls
    match: {headers_regex: {Content-Type: "application/grpc.*"}}
    pool: services

  - {name: pages, pool: web}

pools:
  services:
    protocol: http2
    strategy: least_connections  # it counts calls, so backends with many long streams get fewer new ones
    backends: ["127.0.0.1:9001", "127.0.0.1:9002"]
    health_check: {type: grpc}  # the backends need the service grpc.health.v1

  web:
    backends: ["127.0.0.1:9003"]
