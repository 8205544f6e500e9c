"""The backend side: gets a response from a pool. It knows nothing of exchanges, routes or the protocols of clients.

    Requester -- request --> Dispatch -- each try --> Attempt <--> BackendStream (`connections`, `local_stream`)
        ^                       ^------- failure --------+
        +------------------------------- response -------+

Read `requester`, `dispatch`, `attempt` and `stream` first. `request` is what they send, and `pool_plan` has their
settings. `picker` finds the backends for a dispatch, and `replay` keeps its request between attempts.
`client` is the connection behind a requester, and `call_attempt` is what an attempt adds for gRPC.

- Other requesters: `hedge` sends a copy of a late request, and `own_request` asks a login service.
- Before the pick: `buffered_upload` collects a body in a `body_buffer`, in the `buffer_directory`. `affinity` finds
  the backend of a client, also by its `session_codes`, which travel in `session_cookies` or in a `session_header`.
  `versions` has the two sides of a pool during a deployment.
  `wait_queue` has the requests that wait for a free backend, ordered by their `queue_keys`.
- Slow clients: a `buffered_response` frees its backend with a `response_buffer`, within the `buffer_space`.
  `buffering` decides which bodies are buffered, by the `backend_kinds`, which `server_probes` completes.
  `collecting_uploads` follows reloads and drains.
- `accounting` tells the pool about each attempt. `judging` decides what it shows about its backend, and
  `outcome_reports` informs the supervisor. `stopwatch` informs the strategy, `backend_counters` and `long_responses`
  the metrics, and `journal` `balancer why`. `active_pools` knows which pools have something to report.
- Protections: `backoffs` obeys Retry-After, and `silence_watch` notices backends that stop answering.
"""
