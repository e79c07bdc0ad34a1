//! Splits a byte stream into packets, keeping only a prefix of each.

/// Maximum size of the Remaining Length field.
const MAX_LENGTH_BYTES: usize = 4;

/// Splits one direction of a connection into packets, regardless of read and write boundaries.
#[derive(Debug, Default)]
pub(super) struct Splitter {
    /// Bytes to skip before the first packet boundary.
    skip: usize,
    /// The captured prefix of the current packet.
    head: Vec<u8>,
    consumed: usize,
    /// Total length of the current packet, or 0 if not known yet.
    len: usize,
    /// Set after an invalid length. All further input is ignored.
    is_malformed: bool,
}

impl Splitter {
    /// Creates a splitter that first skips `skip` bytes of earlier packets.
    pub(super) fn skipping(skip: usize) -> Self {
        Self {
            skip,
            ..Self::default()
        }
    }

    /// Calls `on_packet` for each completed packet, with up to `max_bytes` of it and its total length.
    pub(super) fn feed(&mut self, bytes: &[u8], max_bytes: usize, mut on_packet: impl FnMut(&[u8], usize)) {
        let skipped = self.skip.min(bytes.len());
        self.skip -= skipped;
        let mut rest = &bytes[skipped..];
        while let (Some(&byte), false) = (rest.first(), self.is_malformed) {
            if self.len == 0 {
                self.head.push(byte);
                self.consumed += 1;
                rest = &rest[1..];
                self.read_length();
            } else {
                let count = rest.len().min(self.len - self.consumed);
                let captured = count.min(max_bytes.saturating_sub(self.head.len()));
                self.head.extend_from_slice(&rest[..captured]);
                self.consumed += count;
                rest = &rest[count..];
            }
            if self.len > 0 && self.consumed == self.len {
                on_packet(&self.head, self.len);
                self.head.clear();
                (self.consumed, self.len) = (0, 0);
            }
        }
    }

    fn read_length(&mut self) {
        let length = self.head.get(1..).unwrap_or_default();
        match length.last() {
            Some(last) if last & 0x80 == 0 => {
                let digits = length.iter().rev();
                let body = digits.fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
                self.len = self.head.len() + body;
            }
            _ => self.is_malformed = length.len() >= MAX_LENGTH_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packet(body: usize) -> Vec<u8> {
        let mut packet = vec![0x30];
        let mut length = body;
        while length > 0x7f {
            packet.push(length as u8 | 0x80);
            length >>= 7;
        }
        packet.push(length as u8);
        packet.resize(packet.len() + body, b'x');
        packet
    }

    proptest! {
        #[test]
        fn packets_are_found_for_any_chunking(
            bodies in prop::collection::vec(0..400_usize, 1..6),
            piece in 1..90_usize,
            skip in 0..9_usize,
        ) {
            let packets: Vec<Vec<u8>> = bodies.into_iter().map(packet).collect();
            let stream = [vec![0xff; skip], packets.concat()].concat();
            let mut splitter = Splitter::skipping(skip);
            let mut found = Vec::new();
            for piece in stream.chunks(piece) {
                splitter.feed(piece, 100, |head, len| found.push((head.to_vec(), len)));
            }
            let wanted: Vec<_> = packets
                .iter()
                .map(|packet| (packet[..packet.len().min(100)].to_vec(), packet.len()))
                .collect();
            prop_assert_eq!(found, wanted);
        }
    }

    #[test]
    fn malformed_input_yields_no_packets() {
        let mut splitter = Splitter::default();
        splitter.feed(&[0xff; 100], 100, |_, _| panic!("a packet"));
        assert!(splitter.head.len() <= 5);
    }
}
