"""`notify`: messages to a webhook about the problems that `balancer status` lists.

`news` decides what to tell and when, `message` words it, `webhook` sends it, and `notifier` connects them.
`services` recognises the receiver, and `refusals` reads its answer.
"""
