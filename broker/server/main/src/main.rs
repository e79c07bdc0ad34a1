//! The `mainstem` binary. Every commit recompiles this crate, so it holds only what concerns linking.

mod checksums;
// This module belongs to the build script. It is included here because cargo runs no tests for build scripts.
#[cfg(test)]
mod commit;

use std::process::ExitCode;

/// jemalloc uses less CPU than the C library's allocator (a tenth to a seventh of the cost of a stored message), and returns
/// freed memory to the OS after a burst. RocksDB uses it too.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    mainstem::main(env!("BUILD_COMMIT"))
}
