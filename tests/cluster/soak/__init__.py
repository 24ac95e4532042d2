"""`make soak`: Gitea in three homes under random, overlapping faults. See README.md."""
