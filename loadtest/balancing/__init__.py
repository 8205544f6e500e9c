"""How well the strategies choose among slow, full and uneven backends."""
