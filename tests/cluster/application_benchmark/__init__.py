"""The benchmark of `make bench-applications`; see docs/benchmarks/applications.md."""
