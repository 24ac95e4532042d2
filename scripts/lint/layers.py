#!/usr/bin/env python3
"""Checks the dependencies between the workspace's crates.

A crate's layer is the number of crates in its longest dependency chain, including itself. Cargo
builds such a chain in sequence. Dev-dependencies do not count.
"""

import argparse
import sys
import tomllib
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

CRATES = Path(__file__).resolve().parents[2] / "crates"
MAX_LAYERS = 11
VOLUME = "hepto-volume"
# Apart from the volume crates, a change to one of them may rebuild only these.
VOLUME_USERS = {"hepto-node", "hepto-setup"}

Graph = dict[str, set[str]]


def read_graph(directory: Path) -> Graph:
    """Returns the direct dependencies of each crate on the other crates in `directory`."""
    graph: Graph = {}
    for path in sorted(directory.glob("*/Cargo.toml")):
        manifest = tomllib.loads(path.read_text(encoding="utf-8"))
        dependencies: set[str] = set()
        for table in [manifest, *manifest.get("target", {}).values()]:
            dependencies.update(table.get("dependencies", {}), table.get("build-dependencies", {}))
        graph[manifest["package"]["name"]] = dependencies
    return {crate: dependencies.intersection(graph) for crate, dependencies in graph.items()}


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
    parser.add_argument("directory", nargs="?", type=Path, default=CRATES, help="the directory of the crates")
    parser.add_argument("--list", action="store_true", help="also print the layers")
    args = parser.parse_args()
    graph = read_graph(args.directory)
    if not graph:
        parser.error(f"no crates in {args.directory}")
    if args.list:
        print_layers(graph)
    errors = list(violations(graph))
    for error in errors:
        print(error, file=sys.stderr)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
