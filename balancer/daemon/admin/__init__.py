"""What the supervisor does for the admin API.

`admin_view`, `traffic_view`, `problem_view` and `request_view` collect what it shows, `explanations` answers
`balancer explain`, and `operator` carries out commands. `removed_backends` keeps removed backends in reach of both.
"""
