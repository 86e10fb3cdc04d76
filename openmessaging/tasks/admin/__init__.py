"""What an operator asks about jobs and does to many at once, through the command line, HTTP or the dashboard."""
