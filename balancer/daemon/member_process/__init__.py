"""The process of the balancer's own cluster member.

- `member_process` starts and watches it. `early_member` can start it before the rest of the daemon.
- `member_main` runs in it. `balancer.fleet.member` connects it with the supervisor.
"""
