# The balancer under the fault suite. @NAME@ is filled in by loadtest/resilience/steady/proxies.py.
workers: 2                                # every proxy has two processes or threads for traffic
listeners: {web: {bind: "127.0.0.1:0"}}
routes: [{name: all, pool: web}]
pools:
  web:
    strategy: @STRATEGY@                  # each row says which; the same for every proxy
    backends: [@BACKENDS@]
    timeouts: {connect: 1s, first_byte: 1s}   # so that a fault shows within seconds; equal in all
    health_check: {path: /healthz, interval: 1s, fast_interval: 200ms, timeout: 500ms, healthy_after: 1, unhealthy_after: 2}
    outlier_detection: {mode: enforce}    # as shipped: 5 consecutive failures, 10 s, at most half of the pool
    retry:
      attempts: 3                         # 3 in all, in every proxy
      when: [connect_failure, reset, timeout, 500, 502, 503, 504]   # 500 too: what HAProxy's all-retryable-errors holds
      # budget: 20 % as shipped; no peer has one
