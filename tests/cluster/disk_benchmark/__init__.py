"""The benchmark of `make bench-disks`; see docs/development/benchmarks/disks.md."""
