"""The embedded cluster: several members that keep one replicated key-value store.

- `engine`: the interface of a consensus algorithm.
- `raft`, `paxos`: the two consensus algorithms. Decisions only, no I/O.
- `store`: the replicated key-value store: what each command of the log does. Decisions only as well.
- `storage`: a member's files: its log and its snapshots.
- `peers`: the connections between members.
- `reports`: the messages that tell operators about the store and its sessions.
- `tolerance`: how many machines may fail.
- `procedures`: the steps that messages give to operators.
- `api`: the requests of clients. Each protocol has a package of its own.
- `member`: one running member, composed of all these.

Programs that use a cluster import `balancer.client` instead.
"""
