"""One request and its response. The code in this folder knows neither the protocol of the client nor the protocol of
the backend.

- `exchange` shows the phases of a request in their order. Read it first. `base_exchange` is the part that TCP
  connections have too.
- `client_side` is the interface to the client's connection. `listener_plan` and `route_plan` are the settings.
- `expectation` answers `Expect`, `webdav` translates the URLs of COPY and MOVE, and `tunnel` carries WebSockets and
  TCP.
- `local_replies` are responses of the balancer itself. `refusals` logs why requests were refused.
- Filters of responses: `late_fields`, `session_fields`, and for compression `encoded_response` and `encoded_body`.
- `visitor_version` keeps a visitor with one version during a deployment.
- `named_files` and `redirect_loops` examine special responses of backends.
- `report` counts and logs exchanges that have ended. `recorder` makes their records for `balancer why` and traces, and
  `tracer` chooses the traced ones.
"""
