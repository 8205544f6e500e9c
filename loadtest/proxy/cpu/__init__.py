"""`python -m loadtest cpu`: the CPU time per request and the memory per connection, beside nginx and HAProxy."""
