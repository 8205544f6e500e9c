"""Reads, replaces and watches files. The store of a cluster member has its own way, on a disk that tests simulate."""
