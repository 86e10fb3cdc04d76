"""The eager mode, in which `enqueue` runs jobs itself, without a worker or a store."""
