"""Tests `binary` and `check-commits` with cargo and git, on a crate of a few lines."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

MANIFEST = """
[package]
name = "mainstem"
edition = "2024"
[profile.quick]
inherits = "dev"
"""
MAIN = 'fn main() { print!("{}", if cfg!(debug_assertions) { "quick" } else { "release" }); }'


class Checkout(unittest.TestCase):
    def setUp(self):
        temporary = tempfile.TemporaryDirectory(prefix="with space ")
        self.addCleanup(temporary.cleanup)
        self.root = Path(temporary.name) / "checkout"
        self.environment = {**os.environ, "CARGO_TARGET_DIR": f"{temporary.name}/target"}
        for name in (".ci", ".cargo", "src", "benches/load", "broker", "proto", "raft", "storage"):
            (self.root / name).mkdir(parents=True)
        for script in ("binary", "check-commits"):
            shutil.copy(Path(__file__).with_name(script), self.root / ".ci")
        (self.root / ".ci/rocksdb").symlink_to(shutil.which("true"))
        self.write(".cargo/config.toml", "")
        self.write("Cargo.toml", MANIFEST)
        self.write("src/main.rs", MAIN)
        self.output("cargo", "generate-lockfile")

    def write(self, path, text):
        (self.root / path).write_text(text)

    def output(self, *command, status=0):
        done = subprocess.run(command, cwd=self.root, env=self.environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout


class BinaryTest(Checkout):
    def build(self, profile, afterwards=":", status=0):
        """Returns the profile of the binary that is then installed."""
        command = f"cargo build --profile {profile} && {afterwards}"
        self.output(".ci/binary", profile, "sh", "-c", command, status=status)
        return self.output("bin/nats-server")

    def test_a_current_optimized_binary_is_kept(self):
        self.assertEqual(self.build("quick"), "quick")
        self.assertEqual(self.build("release"), "release")
        self.write("README.md", "not an input")
        self.assertEqual(self.build("quick"), "release")

    def test_an_outdated_or_missing_optimized_binary_is_replaced(self):
        for change in ("touch src/main.rs", "touch Cargo.toml", "touch .cargo/config.toml", "rm bin/mainstem"):
            self.assertEqual(self.build("release"), "release")
            self.output(*change.split())
            self.assertEqual(self.build("quick"), "quick", change)

    def test_a_request_for_line_tables_is_not_ignored(self):
        self.build("release")
        self.environment["DEBUG_INFO"] = "1"
        self.assertEqual(self.build("quick"), "quick")

    def test_an_edit_during_the_build_outdates_the_binary(self):
        self.build("release", afterwards="touch src/main.rs")
        self.assertEqual(self.build("quick"), "quick")

    def test_a_failed_build_keeps_the_binary_and_does_not_make_it_current(self):
        self.build("release")
        self.write("src/main.rs", "broken")
        for profile in ("release", "quick"):
            self.assertEqual(self.build(profile, status=101), "release")


class CheckCommitsTest(Checkout):
    def commit(self, title, path):
        self.output("git", "add", path)
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        self.output("git", *identity, "commit", "--message", title)

    def check(self, base, status):
        return self.output(".ci/check-commits", base, "cargo", "check", status=status)

    def test_each_commit_is_checked_in_its_own_tree(self):
        self.output("git", "init")
        self.commit("Base", ".")
        self.write("src/main.rs", f"mod late; {MAIN}")
        self.write("src/late.rs", "")
        self.commit("Declare a module", "src/main.rs")
        self.commit("Add its file", "src/late.rs")
        self.write("src/late.rs", "broken, and not committed")

        # The second run starts from a tree that has the file.
        for _ in range(2):
            self.assertRegex(self.check("HEAD~2", status=1), r"failed: \w+ Declare a module\n1 passed, 1 failed\n$")
        self.assertIn("1 passed, 0 failed", self.check("HEAD~1", status=0))
        self.check("no-such-commit", status=64)

        # The checkout is unchanged, and cargo does not take it for the tree that passed.
        self.assertEqual(self.output("git", "status", "--porcelain"), " M src/late.rs\n")
        self.output("cargo", "check", status=101)


if __name__ == "__main__":
    unittest.main()
