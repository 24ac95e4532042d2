#!/usr/bin/env python3
"""Checks the dependencies between the workspace's crates.

A crate's layer is the number of crates in its longest dependency chain, including itself. Cargo
builds such a chain in sequence. Dev-dependencies do not count.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAX_LAYERS = 11
VOLUME = "hepto-volume"
# Apart from the volume crates, a change to one of them may rebuild only these.
VOLUME_USERS = {"hepto-node", "hepto-setup"}

Graph = dict[str, set[str]]


def read_graph(workspace: Path) -> Graph:
    """Returns the direct dependencies of each member of the workspace on the others."""
    command = ["cargo", "metadata", "--format-version=1", "--no-deps", "--offline"]
    packages = json.loads(subprocess.check_output(command, cwd=workspace))["packages"]
    members = {package["name"] for package in packages}
    graph: Graph = {}
    for package in packages:
        names = {dependency["name"] for dependency in package["dependencies"] if dependency["kind"] != "dev"}
        graph[package["name"]] = names & members
    return graph


def longest_chains(graph: Graph) -> dict[str, list[str]]:
    """Returns the longest dependency chain that starts at each crate."""
    chains: dict[str, list[str]] = {}
    for crate in TopologicalSorter(graph).static_order():
        below = [chains[dependency] for dependency in sorted(graph[crate])]
        chains[crate] = [crate, *max(below, key=len, default=[])]
    return chains


def violations(graph: Graph) -> Iterator[str]:
    """Describes each broken rule."""
    longest = max(longest_chains(graph).values(), key=len)
    if len(longest) > MAX_LAYERS:
        yield f"{len(longest)} layers of crates, but the limit is {MAX_LAYERS}: {' -> '.join(longest)}"
    restricted = VOLUME_USERS | {crate for crate in graph if crate.startswith(VOLUME)}
    for crate in sorted(graph.keys() - restricted):
        for dependency in sorted(graph[crate] & restricted):
            yield f"{crate} must not depend on {dependency}: every change to volumes would rebuild it"


def print_layers(graph: Graph) -> None:
    """Prints the crates of each layer, from the top down."""
    layers = {crate: len(chain) for crate, chain in longest_chains(graph).items()}
    for layer in sorted(set(layers.values()), reverse=True):
        print(f"{layer:2}", *sorted(crate for crate in layers if layers[crate] == layer))


def main() -> int:
    """Prints the violations, and returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workspace", nargs="?", type=Path, default=ROOT, help="another checkout")
    parser.add_argument("--list", action="store_true", help="also print the layers")
    args = parser.parse_args()
    graph = read_graph(args.workspace)
    if args.list:
        print_layers(graph)
    errors = list(violations(graph))
    for error in errors:
        print(error, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
