"""The subcommand `interfaces`: the time of each feature through each interface that users call."""
