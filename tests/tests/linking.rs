//! Tests that a copy of the built `bin` directory runs, and that a shared RocksDB library uses the broker's CRC32C function.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;

#[test]
fn a_copy_of_bin_runs_and_replaces_the_checksum_of_a_shared_rocksdb() -> Result<()> {
    let binary = binaries::broker()?.canonicalize()?;
    let copy = tempfile::tempdir()?;
    // The rest of the directory is left out, because it may be cargo's target directory.
    let lib = Some(binary.with_file_name("lib")).filter(|lib| lib.exists());
    let copied = Command::new("cp")
        .arg("-a")
        .arg(&binary)
        .args(lib)
        .arg(copy.path())
        .timed_status()?;
    ensure!(copied.success(), "cp: {copied}");
    let output = Command::new(copy.path().join("mainstem"))
        .arg("version")
        .env_clear()
        .envs([("LD_BIND_NOW", "1"), ("LD_DEBUG", "bindings")])
        .timed_output()?;
    let bindings = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{:?}", bindings.lines().last());
    let expected = format!(
        "{0}/lib/librocksdb.so.11 [0] to {0}/mainstem",
        copy.path().display()
    );
    let is_replaced = |line: &str| line.contains("rocksdb6crc32c6Extend") && line.contains(&expected);
    ensure!(bindings.contains("librocksdb.so") == bindings.lines().any(is_replaced));
    Ok(())
}
