//! Tests of the release packages, installed outside the checkout. Run with `make test-package`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::package_dir;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Signal};
use serde_json::json;
use tempfile::TempDir;

/// Environment variable with the output directory of `make package`.
const PACKAGES_DIR_VAR: &str = "MAINSTEM_PACKAGES";

fn packages_dir() -> Result<PathBuf> {
    let dir = std::env::var_os(PACKAGES_DIR_VAR).with_context(|| format!("{PACKAGES_DIR_VAR} is not set"))?;
    Ok(dir.into())
}

/// Returns the only package whose file name has this prefix and suffix.
fn find_package(prefix: &str, suffix: &str) -> Result<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(packages_dir()?)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(prefix) && name.ends_with(suffix) {
            found.push(path);
        }
    }
    ensure!(found.len() == 1, "{prefix}...{suffix}: {found:?}");
    found.pop().context("there is one")
}

/// Runs `command` and returns its stdout. Fails if the command fails or writes to stderr.
fn run_for_stdout(command: &mut Command) -> Result<String> {
    let output = command.timed_output().with_context(|| format!("{command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && errors.is_empty(),
        "{command:?} ended with {}: {errors}",
        output.status
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Temporary directory with the extracted tarball.
struct UnpackedTarball(TempDir);

impl UnpackedTarball {
    fn new() -> Result<Self> {
        let dir = TempDir::new()?;
        let tar = ["--extract", "--strip-components=1", "--file"];
        run_for_stdout(
            Command::new("tar")
                .args(tar)
                .arg(find_package("mainstem-", ".tar.gz")?)
                .arg("-C")
                .arg(dir.path()),
        )?;
        Ok(Self(dir))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

#[test]
#[ignore = "needs packages: make test-package"]
fn the_debian_package_runs_under_systemd() -> Result<()> {
    let scripts = package_dir().join("tests/package");
    let shared = TempDir::new()?;
    let package = find_package("mainstem_", ".deb")?;
    std::fs::copy(
        &package,
        shared.path().join(package.file_name().context("a name")?),
    )?;
    let status = Command::new(scripts.join("boot"))
        .arg(scripts.join("life"))
        .arg(shared.path())
        .timed_status()?;
    let log = std::fs::read_to_string(shared.path().join("log")).unwrap_or_default();
    ensure!(status.success(), "{status}:\n{log}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs packages: make test-package"]
async fn the_tarball_binary_persists_a_stream() -> Result<()> {
    let unpacked = UnpackedTarball::new()?;
    let mut server = Launch::serve(&unpacked.path("bin/mainstem"), "")?.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("ORDERS", json!({"subjects": ["orders.>"]})).await?;
    api.publish_stored("orders.new", "a book").await?;
    server.restart(Signal::TERM)?;
    let state = Api::open(&server).await?.state("ORDERS").await?;
    assert_eq!(state["messages"], 1);
    Ok(())
}

#[test]
#[ignore = "needs packages: make test-package"]
fn debug_information_is_in_a_separate_file() -> Result<()> {
    let unpacked = UnpackedTarball::new()?;
    let program = unpacked.path("bin/mainstem");
    let debug = find_package("mainstem-", ".debug")?;
    let read = |flag: &str, file: &Path| run_for_stdout(Command::new("objdump").arg(flag).arg(file));
    let sections = read("--section-headers", &program)?;
    ensure!(!sections.contains(".debug_info"), "{sections}");
    ensure!(read("--section-headers", &debug)?.contains(".debug_info"));
    // Debuggers find the debug file through this link.
    let link = run_for_stdout(
        Command::new("readelf")
            .arg("--string-dump=.gnu_debuglink")
            .arg(program),
    )?;
    let name = debug.file_name().unwrap_or_default().to_string_lossy();
    ensure!(link.contains(&*name), "{link}");
    Ok(())
}

#[test]
#[ignore = "needs packages: make test-package"]
fn rocksdb_uses_hardware_crc32c() -> Result<()> {
    let symbols = run_for_stdout(
        Command::new("sh")
            .args(["-c", "nm ./*.debug"])
            .current_dir(packages_dir()?),
    )?;
    // RocksDB's own CRC32C function has no callers, so the linker dropped it.
    ensure!(
        symbols.contains("__wrap__ZN7rocksdb6crc32c6ExtendEjPKcm"),
        "it is not there"
    );
    ensure!(
        !symbols.contains(" _ZN7rocksdb6crc32c6ExtendEjPKcm"),
        "RocksDB calls its own"
    );
    Ok(())
}

#[test]
#[ignore = "needs packages: make test-package"]
fn manual_pages_and_completions_can_be_read() -> Result<()> {
    let unpacked = UnpackedTarball::new()?;
    for page in [
        "man1/mainstem.1",
        "man1/mainstem-serve.1",
        "man1/mainstem-stream-create.1",
        "man5/mainstem.yaml.5",
    ] {
        let path = unpacked.path("share/man").join(page);
        // Warnings go to stderr, which fails the test.
        let text = run_for_stdout(
            Command::new("man")
                .args(["--warnings", "--local-file"])
                .arg(&path)
                .env("MANPAGER", "cat"),
        )?;
        ensure!(text.contains("NAME"), "{page}: {text}");
    }
    let script = unpacked.path("share/bash-completion/completions/mainstem");
    let words = "source \"$1\"; COMP_WORDS=(mainstem str) COMP_CWORD=1; _mainstem mainstem str mainstem; echo \"${COMPREPLY[@]}\"";
    let completed = run_for_stdout(Command::new("bash").args(["-c", words, "bash"]).arg(&script))?;
    assert_eq!(completed.trim(), "stream");
    Ok(())
}
