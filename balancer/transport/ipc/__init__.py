"""What our processes share: `message_channel` carries messages and descriptors, and `memfd` is shared memory."""
