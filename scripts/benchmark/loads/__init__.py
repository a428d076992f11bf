"""The load generators, and the workloads that a system runs in its turn."""
