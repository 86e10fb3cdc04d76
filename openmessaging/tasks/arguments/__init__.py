"""The arguments and results of tasks: how they are checked, encoded and masked."""
