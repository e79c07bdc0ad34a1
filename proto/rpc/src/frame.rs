//! `Frame`, the only protobuf message that is implemented by hand. A generated `bytes` field is contiguous, which would cost a
//! copy of every payload.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{
    self, DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint, key_len, skip_field,
};
use prost::{DecodeError, Message};

/// Maximum size of a frame body.
pub const MAX_BODY_BYTES: usize = 128 << 20;

/// A frame body made of several buffers that are sent consecutively, so that they need not be copied into one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Body {
    pieces: Vec<Bytes>,
}

impl Body {
    /// Number of bytes in all pieces.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the body as one buffer, copying only if there are several pieces.
    pub fn into_bytes(mut self) -> Bytes {
        if self.pieces.len() <= 1 {
            return self.pieces.pop().unwrap_or_default();
        }
        let mut joined = BytesMut::with_capacity(self.len());
        self.pieces.iter().for_each(|piece| joined.put_slice(piece));
        joined.freeze()
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Body {
        Body { pieces: vec![bytes] }
    }
}

impl From<Vec<Bytes>> for Body {
    fn from(pieces: Vec<Bytes>) -> Body {
        Body { pieces }
    }
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Body {
        Body::from(Bytes::from(bytes))
    }
}

/// The protobuf message `mainstem.cluster.v1.Frame`: one message or call body sent between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Frame {
    pub call: u64,
    pub body: Body,
    pub lost: bool,
}

const CALL_FIELD: u32 = 1;
const BODY_FIELD: u32 = 2;
const LOST_FIELD: u32 = 3;

impl Message for Frame {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        if self.call != 0 {
            encoding::uint64::encode(CALL_FIELD, &self.call, buf);
        }
        let length = self.body.len();
        if length != 0 {
            encode_key(BODY_FIELD, WireType::LengthDelimited, buf);
            encode_varint(length as u64, buf);
            self.body.pieces.iter().for_each(|piece| buf.put_slice(piece));
        }
        if self.lost {
            encoding::bool::encode(LOST_FIELD, &self.lost, buf);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            CALL_FIELD => encoding::uint64::merge(wire_type, &mut self.call, buf, ctx),
            BODY_FIELD => {
                let mut bytes = Bytes::new();
                encoding::bytes::merge(wire_type, &mut bytes, buf, ctx)?;
                self.body = Body::from(bytes);
                Ok(())
            }
            LOST_FIELD => encoding::bool::merge(wire_type, &mut self.lost, buf, ctx),
            _ => skip_field(wire_type, tag, buf, ctx),
        }
    }

    fn encoded_len(&self) -> usize {
        let mut length = 0;
        if self.call != 0 {
            length += encoding::uint64::encoded_len(CALL_FIELD, &self.call);
        }
        let body = self.body.len();
        if body != 0 {
            length += key_len(BODY_FIELD) + encoded_len_varint(body as u64) + body;
        }
        if self.lost {
            length += encoding::bool::encoded_len(LOST_FIELD, &self.lost);
        }
        length
    }

    fn clear(&mut self) {
        *self = Frame::default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::Frames;

    fn frame() -> impl Strategy<Value = (Frame, Bytes)> {
        let pieces = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..4);
        (any::<u64>(), pieces, any::<bool>()).prop_map(|(call, pieces, lost)| {
            let joined = Bytes::from(pieces.concat());
            let pieces: Vec<Bytes> = pieces.into_iter().map(Bytes::from).collect();
            let body = Body::from(pieces);
            (Frame { call, body, lost }, joined)
        })
    }

    proptest! {
        #[test]
        fn frames_round_trip(frames in prop::collection::vec(frame(), 0..5)) {
            let (frames, wholes): (Vec<_>, Vec<_>) = frames.into_iter().unzip();
            let sent = Frames { greeting: None, frames: frames.clone() };
            let bytes = Bytes::from(sent.encode_to_vec());
            prop_assert_eq!(bytes.len(), sent.encoded_len());
            let received = Frames::decode(bytes).unwrap();
            prop_assert_eq!(received.frames.len(), frames.len());
            for ((received, sent), joined) in received.frames.into_iter().zip(frames).zip(wholes) {
                prop_assert_eq!(received.call, sent.call);
                prop_assert_eq!(received.lost, sent.lost);
                prop_assert_eq!(received.body.into_bytes(), joined);
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Frames::decode(Bytes::from(bytes));
        }
    }

    #[test]
    fn a_received_body_is_not_copied() {
        let body = Body::from(vec![7u8; 1000]);
        let sent = Frames {
            greeting: None,
            frames: vec![Frame {
                call: 1,
                body,
                lost: false,
            }],
        };
        let bytes = Bytes::from(sent.encode_to_vec());
        let range = bytes.as_ptr_range();
        let received = Frames::decode(bytes.clone()).unwrap().frames.remove(0);
        assert!(range.contains(&received.body.into_bytes().as_ptr()));
    }
}
