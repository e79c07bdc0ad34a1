//! The command that groups publishes whose outcomes depend on each other.

use mainstem_record::{Reader, Writer};

use super::{GROUP, InvalidCommand, Storable, StreamId, put_header};

/// Precedes `count` [publishes](super::Publish) to its stream, and keeps them in one entry. After one is refused, the rest are
/// not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishGroup {
    pub count: u32,
    /// All or nothing: if any publish is refused, none is stored.
    pub is_atomic: bool,
}

impl Storable for PublishGroup {
    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        put_header(out, GROUP, stream);
        out.put_varint(self.count.into());
        out.put_u8(self.is_atomic.into());
    }
}

impl PublishGroup {
    pub(super) fn decode(body: &[u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let count = reader.varint()?.try_into().map_err(|_| InvalidCommand::Value)?;
        let is_atomic = reader.u8()? != 0;
        Ok((stream, Self { count, is_atomic }))
    }

    /// Decodes a `PublishGroup` command; `None` for any other command.
    #[inline]
    pub fn from_command(command: &[u8]) -> Option<(StreamId, Self)> {
        Self::decode(command.strip_prefix(&[GROUP])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trips(stream: u64, count: u32, is_atomic: bool) {
            let group = PublishGroup { count, is_atomic };
            let mut bytes = Vec::new();
            group.encode_for(StreamId(stream), &mut bytes);
            prop_assert_eq!(PublishGroup::from_command(&bytes), Some((StreamId(stream), group)));
        }
    }
}
