//! Records the commit, links `src/checksums.rs` in place of RocksDB's CRC-32C, and lets the binary find a shared RocksDB in `lib/`
//! beside it.

#[path = "src/commit/mod.rs"]
mod commit;

use std::env;
use std::path::Path;

/// The root of the workspace. It is relative, because several checkouts can share a target directory and this script's output.
const ROOT: &str = "../../..";

/// Mangled name of `rocksdb::crc32c::Extend`.
const CRC32C: &str = "_ZN7rocksdb6crc32c6ExtendEjPKcm";

fn is_set(variable: &str) -> bool {
    println!("cargo::rerun-if-env-changed={variable}");
    env::var_os(variable).is_some()
}

fn main() {
    record_commit();
    link_rocksdb();
}

fn record_commit() {
    println!("cargo::rerun-if-env-changed=MAINSTEM_COMMIT");
    let commit = commit::find(env::var("MAINSTEM_COMMIT").ok().as_deref(), Path::new(ROOT));
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.id);
    for path in commit.inputs {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn link_rocksdb() {
    // These are the variables that make librocksdb-sys link RocksDB dynamically.
    if is_set("ROCKSDB_LIB_DIR") && !is_set("ROCKSDB_STATIC") {
        // `--wrap` does not reach into a shared library, but a symbol that the executable exports takes precedence.
        println!("cargo::rustc-env=CRC32C_SYMBOL={CRC32C}");
        println!("cargo::rustc-link-arg-bins=-Wl,--export-dynamic-symbol={CRC32C}");
        // DT_RPATH, unlike DT_RUNPATH, wins over another RocksDB 11 in LD_LIBRARY_PATH.
        println!("cargo::rustc-link-arg-bins=-Wl,--disable-new-dtags,-rpath,$ORIGIN/lib");
    } else {
        println!("cargo::rustc-env=CRC32C_SYMBOL=__wrap_{CRC32C}");
        println!("cargo::rustc-link-arg-bins=-Wl,--wrap={CRC32C}");
    }
}
