"""The worker, which claims, runs and finishes the jobs of one queue."""
