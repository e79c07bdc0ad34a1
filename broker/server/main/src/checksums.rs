//! Hardware-accelerated CRC-32C for the records that RocksDB writes.
//!
//! RocksDB uses the CPU's instruction only if compiled with the matching target flags. Those are in `.cargo/config.toml`, which
//! `cargo install --git` does not read, and the table-based fallback costs 15% of the broker's CPU time with 1 KiB messages.
//! This implementation detects the CPU at run time. The linker substitutes it for `rocksdb::crc32c::Extend` (see `build.rs`).

use std::slice;

use crc_fast::{CrcAlgorithm, Digest};

/// Extends a CRC-32C `checksum` with `size` bytes at `data`.
///
/// # Safety
/// `data` must be valid for reads of `size` bytes.
// SAFETY: the symbol replaces RocksDB's function, which has the same signature and results.
#[unsafe(export_name = env!("CRC32C_SYMBOL"))]
unsafe extern "C" fn extend(checksum: u32, data: *const u8, size: usize) -> u32 {
    if size == 0 {
        // `data` may be null.
        return checksum;
    }
    // A finished CRC-32C is the complement of its state.
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!checksum).into());
    // SAFETY: the caller's contract.
    digest.update(unsafe { slice::from_raw_parts(data, size) });
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::extend;

    #[test]
    fn incremental_checksum_matches_the_check_value() {
        let input = b"123456789";
        // SAFETY: both ranges lie within one array, and the null pointer has length 0.
        let checksum = unsafe {
            let partial = extend(0, input.as_ptr(), 4);
            let partial = extend(partial, std::ptr::null(), 0);
            extend(partial, input[4..].as_ptr(), 5)
        };
        assert_eq!(checksum, 0xe306_9283);
    }
}
