"""The coordination service as clients see it. `service` does not depend on a protocol.

The packages `grpc` and `json` are etcd's two protocols. Both give their requests to the `dispatcher`, which has the
table of `methods`, checks the `callers`, and knows the `required_leader`. They also share `messages` and the rule for
`long_answers`. `user_calls`, `tokens`, `passwords` and `admin_token` are for log-ins, and `lock_waits` for locks and
elections.

The package `zookeeper` has a port of its own. `tree_survey` reads its sessions and locks for operators.
"""
