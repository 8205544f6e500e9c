"""Files of folders that routes serve: how they are found, kept in memory, and described in responses."""
