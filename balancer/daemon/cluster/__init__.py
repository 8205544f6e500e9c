"""The functions of a balancer in its cluster: cluster-wide changes, shared state, and duties.

- `parts` starts all of these functions, and `key_mirror` keeps the keys under a prefix in memory.
- `member_process` starts the balancer's own member. `early_member` can start it before the rest of the daemon.
- `member_connections` connects the daemon and its member.
- `membership` finds the problems of the cluster, and `survey` reads its members and locks for the admin API.
"""
