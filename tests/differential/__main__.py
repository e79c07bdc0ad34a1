"""Compares Mainstem with another broker on random operation sequences. Sequence n uses the seed SEED + n."""

import argparse
import importlib
import signal
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import runner

protocols = sorted(path.stem.removeprefix("diff_") for path in Path(__file__).parent.glob("diff_*.py"))
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary", type=Path)
parser.add_argument("protocol", choices=protocols)
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--sequences", type=int, default=50)
options = parser.parse_args()

signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
module = importlib.import_module(f"diff_{options.protocol}")
with (
    TemporaryDirectory() as our_directory,
    TemporaryDirectory() as peer_directory,
    runner.mainstem(options.binary.resolve(), options.protocol, Path(our_directory)) as our_port,
    module.start_peer(Path(peer_directory)) as peer_port,
):
    seeds = range(options.seed, options.seed + options.sequences)
    failed = [seed for seed in seeds if not runner.compare(module, (our_port, peer_port), seed)]
print(f"{options.protocol}: {len(seeds) - len(failed)} of {len(seeds)} sequences agree")
if failed:
    sys.exit(f"repeat one with: make differential PROTOCOL={options.protocol} SEED={failed[0]} SEQUENCES=1")
