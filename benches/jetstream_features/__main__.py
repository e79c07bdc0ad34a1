"""Measures JetStream features beside nats-server. Each row_*.py yields (name, value, unit) from `rows`."""

import argparse
import importlib
from pathlib import Path

from broker import start


def main() -> None:
    features = sorted(path.stem.removeprefix("row_") for path in Path(__file__).parent.glob("row_*.py"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mainstem", type=Path, help="the link to mainstem that is named nats-server")
    parser.add_argument("nats_server", type=Path)
    parser.add_argument("--only", nargs="+", choices=features, default=features)
    parser.add_argument("--nodes", nargs="+", type=int, default=[1, 3])
    parser.add_argument("--scale", type=float, default=1, help="multiplies message counts and durations")
    parser.add_argument("--sync", action="store_true", help="make nats-server fsync each write, as Mainstem does")
    args = parser.parse_args()
    peer_settings = "sync_interval: always" if args.sync else ""
    products = [("mainstem", args.mainstem, ""), ("nats-server", args.nats_server, peer_settings)]
    print("| Measurement | Nodes | Mainstem | nats-server | Ratio |\n|---|---|---|---|---|")
    for feature in args.only:
        rows = importlib.import_module(f"row_{feature}").rows
        for nodes in args.nodes:
            results = []
            for name, binary, settings in products:
                with start(name, binary, nodes, settings) as broker:
                    results.append({f"{row} ({unit})": value for row, value, unit in rows(broker, args.scale)})
            for row, ours in results[0].items():
                theirs = results[1].get(row)
                comparison = f"{theirs:,.0f} | {ours / theirs:.2f}" if theirs else "|"
                print(f"| {row} | {nodes} | {ours:,.0f} | {comparison} |", flush=True)


if __name__ == "__main__":
    main()
