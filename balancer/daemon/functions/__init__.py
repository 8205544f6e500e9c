"""The processes that run the Python functions of routes. `balancer/proxy/functions/` calls them.

- `functions` decides which functions run for which generation, and replaces their processes.
- `process` is the supervisor's side of one process.
- `output` logs what that process prints.
- `runner` starts `program` in that process. No other code imports a user's file.
"""
