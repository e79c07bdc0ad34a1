"""File systems on loop devices, with or without a cap on their write rate and their read rate. Needs root."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

SIZE = 24 << 30
FORMAT = {"ext4": "mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0,nodiscard -N 65536", "xfs": "mkfs.xfs -q -K"}
# In cgroup v1, only a rule of the root covers the kernel's writeback. It applies to the one device that it names.
THROTTLES = [Path(f"/sys/fs/cgroup/blkio/blkio.throttle.{kind}_bps_device") for kind in ("write", "read")]


@dataclass
class Disk:
    file_system: str
    bytes_per_second: int = 0


def run(*command: object) -> str:
    return subprocess.run(list(map(str, command)), check=True, capture_output=True, text=True).stdout.strip()


@contextmanager
def temporary_files_on(disk: Disk | None) -> Iterator[None]:
    """Puts all temporary files, and so the brokers' data, on a new disk. `None` leaves them on the machine's own."""
    with ExitStack() as stack:
        if disk:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            image, root = directory / "image", directory / "root"
            root.mkdir()
            run("fallocate", "--length", SIZE, image)
            device = run("losetup", "--find", "--show", "--direct-io=on", image)
            stack.callback(run, "losetup", "--detach", device)
            run(*FORMAT[disk.file_system].split(), device)
            run("mount", device, root)
            stack.callback(run, "umount", "--lazy", root)
            if disk.bytes_per_second:
                number = os.stat(device).st_rdev
                name = f"{os.major(number)}:{os.minor(number)}"
                for throttle in THROTTLES:
                    throttle.write_text(f"{name} {disk.bytes_per_second}")
                    stack.callback(throttle.write_text, f"{name} 0")
            stack.callback(setattr, tempfile, "tempdir", tempfile.tempdir)
            tempfile.tempdir = str(root)
        yield
