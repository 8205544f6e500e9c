"""The processes that run the Python functions of routes. `balancer/proxy/functions/` calls them.

- `functions` decides which functions run for which generation, and replaces their processes.
- `process` is the supervisor's side of one process.
- `runner` is the program of that process. No other code imports a user's file.
"""
