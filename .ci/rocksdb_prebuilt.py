"""rocksdb_prebuilt.py VERSION DIRECTORY: copies conda-forge's RocksDB, and the libraries it needs, into DIRECTORY."""

import asyncio
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from rattler import VirtualPackage, install, solve

# The soname accepts any 11.x and `storage` parses RocksDB's error messages, so the build is pinned.
# The `jemalloc` variant would bring a second allocator.
BUILDS = {"x86_64": "h5280e37_1_default", "aarch64": "*_1_default"}


async def download(version: str, prefix: Path) -> None:
    spec = f"rocksdb =={version} {BUILDS[platform.machine()]}"
    records = await solve(["conda-forge"], [spec], virtual_packages=VirtualPackage.detect())
    await install(records, prefix, show_progress=False)


def copy_libraries(version: str, prefix: Path, directory: Path) -> None:
    rocksdb = prefix / "lib" / f"librocksdb.so.{version.split('.')[0]}"
    # Fails if this machine cannot load the library, for example under musl.
    subprocess.run([sys.executable, "-c", "import ctypes, sys; ctypes.CDLL(sys.argv[1])", rocksdb], check=True)
    listing = subprocess.run(["ldd", rocksdb], check=True, capture_output=True, text=True).stdout
    needed = [Path(path) for path in re.findall(r"=> (.+) \(0x", listing)]
    for library in [rocksdb, *needed]:
        if library.is_relative_to(prefix):
            shutil.copy(library, directory)
    # The names that the linker looks for.
    (directory / "librocksdb.so").symlink_to(rocksdb.name)
    (directory / "libstdc++.so").symlink_to("libstdc++.so.6")


def main(version: str, directory: str) -> int:
    try:
        with tempfile.TemporaryDirectory(dir=directory) as temporary:
            prefix = Path(temporary).resolve()
            asyncio.run(download(version, prefix))
            copy_libraries(version, prefix, Path(directory))
    except Exception as error:  # rattler's errors have no common base class.
        print(f"cannot install RocksDB {version} from conda-forge: {error!r}", file=sys.stderr, flush=True)
        return 1
    return 0


if __name__ == "__main__":
    # rattler's worker threads can crash the interpreter while it shuts down.
    os._exit(main(*sys.argv[1:]))
