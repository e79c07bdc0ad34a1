"""conda_install.py PREFIX SPEC...: the part of `conda` that runs in py-rattler's environment."""

import asyncio
import os
import sys
from pathlib import Path

from rattler import VirtualPackage, install, solve


async def download(prefix: Path, specs: tuple[str, ...]) -> None:
    records = await solve(["conda-forge"], specs, virtual_packages=VirtualPackage.detect())
    await install(records, prefix, show_progress=False)


def main(prefix: str, *specs: str) -> int:
    try:
        asyncio.run(download(Path(prefix).resolve(), specs))
    except Exception as error:  # rattler's errors have no common base class.
        print(f"cannot install {', '.join(specs)} from conda-forge: {error!r}", file=sys.stderr, flush=True)
        return 1
    return 0


if __name__ == "__main__":
    # rattler's worker threads can crash the interpreter while it shuts down.
    os._exit(main(*sys.argv[1:]))
