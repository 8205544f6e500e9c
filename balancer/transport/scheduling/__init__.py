"""Time in the event loop: `timers` has the timeouts, `client_time` limits how long a client may take, and `turns`
shares the loop among clients that cause much work. `races` waits for the first of several things, and `repetition` runs
frequent checks. `background` keeps tasks that nobody awaits, and `threads` runs calls that can block.
"""
