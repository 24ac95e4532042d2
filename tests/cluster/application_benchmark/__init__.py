"""The benchmark of `make bench-applications`; see docs/development/benchmarks/applications.md."""
