//! Constants that differ between optimized and unoptimized builds.

/// The unoptimized cargo profiles, `quick` and `dev`, are those with debug assertions.
const IS_UNOPTIMIZED: bool = cfg!(debug_assertions);

/// The warning that an unoptimized binary shows wherever users might judge its speed.
pub const BUILD_WARNING: Option<&str> = if IS_UNOPTIMIZED {
    Some(
        "This is a quick build: it is unoptimized and several times slower. \
         For production and benchmarks, run `make build`.",
    )
} else {
    None
};

/// Stack size of a thread that handles clients' input. Unoptimized stack frames are several times larger, so that the threads
/// of the stream service need over half of Rust's default of 2 MiB. Only the pages in use take memory.
pub const STACK_BYTES: usize = if IS_UNOPTIMIZED { 8 << 20 } else { 2 << 20 };
