//! The checksum of every record that RocksDB writes, by the processor's own instruction.
//!
//! RocksDB has it too, but only where its compiler is told of the processor. The flags for that stand in `.cargo/config.toml`,
//! which `cargo install --git` does not read; its tables cost 15% of the broker's processor time at 1 KiB a message. This looks
//! at the processor when it runs. The linker puts it in the place of `rocksdb::crc32c::Extend` (see `build.rs`).

use std::slice;

/// # Safety
/// `data` begins `size` bytes that can be read.
// SAFETY: the symbol replaces RocksDB's function, which has the same signature and results.
#[unsafe(export_name = env!("CRC32C_SYMBOL"))]
unsafe extern "C" fn extend(checksum: u32, data: *const u8, size: usize) -> u32 {
    if size == 0 {
        // There may be no data to point to.
        return checksum;
    }
    // SAFETY: the caller's contract.
    crc32c::crc32c_append(checksum, unsafe { slice::from_raw_parts(data, size) })
}

#[cfg(test)]
mod tests {
    use super::extend;

    #[test]
    fn parts_add_up() {
        let whole = b"123456789";
        // SAFETY: the parts are of one array, and none is read where there is nothing.
        let checksum = unsafe {
            let begun = extend(0, whole.as_ptr(), 4);
            let begun = extend(begun, std::ptr::null(), 0);
            extend(begun, whole[4..].as_ptr(), 5)
        };
        assert_eq!(checksum, 0xe306_9283);
    }
}
