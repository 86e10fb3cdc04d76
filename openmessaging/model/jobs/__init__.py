"""What workers and stores both know of jobs: their calls, their records, and the operations of our own broker."""
