# Envoy in front of uneven backends. @NAME@ is filled in by loadtest/balancing/uneven/configurations.py.
static_resources:
  listeners:
    - address: {socket_address: {address: 127.0.0.1, port_value: @PORT@}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: web
                generate_request_id: false   # work that the others do not do
                route_config:
                  virtual_hosts:
                    - name: all
                      domains: ["*"]
                      routes:
                        - match: {prefix: /}
                          route:
                            cluster: web
                            timeout: 60s
                            hedge_policy: {hedge_on_per_try_timeout: @HEDGE@}
                            retry_policy:
                              retry_on: 5xx,reset,connect-failure
                              num_retries: 2
                              per_try_timeout: @PERTRY@
                              retry_back_off: {base_interval: 0.001s}   # the default of 25 ms would delay each retry
                              host_selection_retry_max_attempts: 5
                              retry_host_predicate:                     # each on another host
                                - name: envoy.retry_host_predicates.previous_hosts
                                  typed_config:
                                    "@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate
                http_filters:
                  @FILTER@
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
                      dynamic_stats: false
  clusters:
    - name: web
      connect_timeout: 3.5s
      load_balancing_policy:
        policies:
          - typed_extension_config:
              name: strategy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.load_balancing_policies.least_request.v3.LeastRequest
                @STRATEGY@
      @OUTLIERS@
      circuit_breakers:   # the defaults would refuse requests that the others serve
        thresholds: [{max_connections: 16000, max_requests: 16000, max_retries: @RETRIES@, max_pending_requests: @QUEUE@}]
        per_host_thresholds: @LIMIT@
      load_assignment:
        cluster_name: web
        endpoints: [{lb_endpoints: @SERVERS@}]
