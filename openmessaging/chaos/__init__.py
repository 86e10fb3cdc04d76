"""Fault tests of a local cluster, in the manner of Jepsen and OpenChaos: `oms chaos`.

`run` starts the cluster and the `workload`, and lets the `injector` apply what `faults` chooses. `report` sums it up.
`queue_history` checks what clients saw. It does no I/O, and serves the simulations too. `waits` finds the
messages that were stranded.
"""
