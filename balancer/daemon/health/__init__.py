"""Health of backends: health checks, the results of real traffic, and the standings that workers use.

`health_schedule` decides when a backend is checked.
"""
