//! Resource limits for parsing one configuration.

/// Maximum total size of all files.
pub const MAX_INPUT_BYTES: usize = 32 << 20;
/// Maximum number of files, counting the main file and all includes.
pub const MAX_FILES: usize = 1024;
/// Maximum nesting depth of includes and environment variable expansions.
pub const MAX_INCLUDE_DEPTH: usize = 16;
/// Maximum nesting depth of maps and arrays.
pub const MAX_NESTING: usize = 128;
/// Maximum total bytes copied by variable references.
pub const MAX_COPIED_BYTES: usize = 64 << 20;
