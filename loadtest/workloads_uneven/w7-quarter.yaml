# Like w7.yaml, with a quarter of the backends and of the load. The crowd stays for 15 s.
# In w7.yaml, each abandoned request costs two new connections, which can saturate a worker. Clients then leave before
# the worker has accepted them. A simulation has no CPU time, so compare it with this load.
duration: 25s
rate: 167.5
rates:
  - {from: 5s, for: 15s, rate: 1005}
deadline: 200ms
backends:
  - name: small
    count: 2
    slots: 2
    time: {median: 10ms, p99: 40ms}
