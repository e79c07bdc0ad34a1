//! A no-op encoder for the core. AMQP connections encode deliveries themselves, because they number them per channel.

use mainstem_core::{Encoder, Entry, Run};

/// An encoder that writes nothing, since AMQP connections encode every delivery themselves in `Session::select_deliveries`.
pub struct NoEncoder(u8);

/// The field makes the type non-zero-sized, so that the static has a unique address.
pub static NO_ENCODER: NoEncoder = NoEncoder(0);

impl Encoder for NoEncoder {
    fn run(&self, _out: &mut Vec<u8>, _run: &Run<'_>, _id: &[u8]) {
        debug_assert_eq!(self.0, 0, "there is one");
    }

    fn head(&self, _out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, _id: &[u8]) -> usize {
        run.body(entry).len()
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}
