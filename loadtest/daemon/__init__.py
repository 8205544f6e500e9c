"""What reloads and the dashboard cost a running daemon."""
