"""What the benchmarks on a real cluster share."""
