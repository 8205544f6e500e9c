"""The steps of `startup`: `opened` has what it opens first, and `announcement` prints the
addresses. `start_checks` lets `balancer check` find what would prevent a start on this machine. `missing_parts` has
what a start does without.
"""
