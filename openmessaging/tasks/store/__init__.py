"""The job store: its interface, and its implementations for our own broker and for other systems."""
