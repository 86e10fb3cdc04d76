"""The job store of a system that knows only queues. Each client works out the states of jobs by itself."""
