"""`make processors`: what the release's build flags cost on processors that are not here.

qemu stands for each, refuses the instructions that it lacks, and logs those that are run. Two runs of different length differ by what
their packets cost.
"""

import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/benchmarks/processors.md"


class Processor(NamedTuple):
    """What people, Linux, qemu and rustc call one."""

    name: str
    machine: str
    qemu: str
    rustc: str


PROCESSORS = [
    Processor("the first x86-64, of 2003: SSE2", "x86_64", "Opteron_G1,-pni", "k8"),
    Processor("Core i of 2008: SSE4, no AVX", "x86_64", "Nehalem", "nehalem"),
    Processor("Cortex-A72, as in a Raspberry Pi 4", "aarch64", "cortex-a72", "cortex-a72"),
    Processor("Cortex-A76, as in a Raspberry Pi 5", "aarch64", "cortex-a76", "cortex-a76"),
]

HEAD = """\
# Old PCs and ARM

One program serves all processors of an architecture, and chooses its cipher's code when it starts. The table compares it with one that
is built for just that processor (`-C target-cpu`).

Written by `make processors`, with {qemu} in each processor's place. It counts the instructions that cut, seal, open and join
one packet of 1,420 bytes. They are not time, and leave out the kernel: no speed was measured on these processors.

| processor | as released | built for it | ratio | the cipher's code in `ring` |
|---|---|---|---|---|
"""


def build(machine: str, tuned: str | None) -> Path:
    """The program `packets`, as a release is built but with its symbols."""
    target, folder = f"{machine}-unknown-linux-musl", ROOT / "target/processors"
    script = '. scripts/cross.sh; cargo build --quiet --release --locked --target "$target" -p hepto-bench --bin packets --features instructions'
    settings = {
        "target": target,
        "CARGO_TARGET_DIR": str(folder),
        "CARGO_PROFILE_RELEASE_STRIP": "none",
        # At a fixed address, so that qemu's addresses are those of the symbols.
        "RUSTFLAGS": "-C relocation-model=static" + (f" -C target-cpu={tuned}" if tuned else ""),
    }
    subprocess.run(["sh", "-ec", script], cwd=ROOT, env=os.environ | settings, check=True)
    return folder / target / "release/packets"


def trace(processor: Processor, program: Path, bursts: int) -> tuple[int, int, set[str]]:
    """Packets, instructions, and the functions that were run."""
    command = [f"qemu-{processor.machine}-static", "-cpu", processor.qemu, "-d", "exec,nochain", str(program), str(bursts)]
    # An instruction a line; the setting has its second name from qemu 8.1 on.
    one_by_one = {"QEMU_SINGLESTEP": "1", "QEMU_ONE_INSN_PER_TB": "1"}
    count, functions = 0, set()
    with subprocess.Popen(command, env=os.environ | one_by_one, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as run:
        assert run.stdout and run.stderr
        for line in run.stderr:
            if line.startswith(b"Trace"):
                count += 1
                functions.add(line.rpartition(b" ")[2])
        said = run.stdout.read()
    if run.returncode:
        sys.exit(f"processors: the data path fails on {processor.name}; to see why: {' '.join(command[:3] + command[5:])}")
    return int(said), count, {name.decode().strip() for name in functions}


def cost(processor: Processor, tuned: str | None) -> tuple[int, str]:
    """Instructions a packet, and the routines of assembly that have encrypted."""
    program = build(processor.machine, tuned)
    _, before, _ = trace(processor, program, 0)
    packets, after, functions = trace(processor, program, 2)
    routines = {name.rpartition("__")[2] for name in functions if name.startswith("ring_core")}
    ciphers = sorted(f"`{name}`" for name in routines if "chacha" in name.lower() and "open" not in name)
    return (after - before) // packets, ", ".join(ciphers)


def main() -> None:
    """Writes the page, and shows it."""
    version = subprocess.run(["qemu-aarch64-static", "--version"], check=True, text=True, capture_output=True).stdout
    page = HEAD.format(qemu=f"qemu {version.split()[2]}")
    for processor in PROCESSORS:
        (released, cipher), (tuned, _) = cost(processor, None), cost(processor, processor.rustc)
        page += f"| {processor.name} | {released:,} | {tuned:,} | {released / tuned:.2f} | {cipher} |\n"
    PAGE.write_text(page)
    print(page)


if __name__ == "__main__":
    main()
