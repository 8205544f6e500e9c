"""One request and its response. The code in this folder frames no message, for neither clients nor backends.

- `exchange` is the state machine of a request. Read it first.
- `route_entry` finds the route and passes its gates. `admission` has the results of logins and functions.
- `client_side` is the interface to the client's connection. `listener_plan` and `route_plan` are the settings.
- `upload` is the request's body, `tunnel` carries WebSockets and TCP, and `grpc_adapter` serves calls of gRPC.
- `webdav` translates the URLs of COPY and MOVE.
- `local_replies` are responses of the balancer itself. `refusals` logs why requests were refused.
- Filters of responses: `late_fields`, `session_fields`, and for compression `encoded_response` and `encoded_body`.
- `visitor_version` keeps a visitor with one version during a deployment.
- `special_responses` and `redirect_loops` examine redirects, errors, and responses that name a file.
- `report` counts and logs exchanges that have ended. `recorder` makes their records for `balancer why` and traces, and
  `tracer` chooses the traced ones. `logged_refusal` has the values for the log of a refusal without an exchange.
"""
