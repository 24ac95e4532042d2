"""The benchmark of `make bench-disks`; see docs/benchmarks/disks.md."""
