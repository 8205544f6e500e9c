"""A worker's calls of Python functions. `balancer/daemon/functions/` runs their processes.

- `route_function` takes a request from its last gate to the decision.
- `request_view` decides what the function sees of a request, and `readings` in which other forms it sees it.
- `link` has the connections to one function, and its queue.
- `messages` writes calls, and checks answers.
"""
