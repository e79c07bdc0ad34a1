//! The origin of a request to a consumer. The stream service keeps it as opaque bytes, and returns it, possibly much later, if
//! the consumer does not exist.

use bytes::Bytes;
use mainstem_core::Source;
use mainstem_core::account::AccountId;
use mainstem_record::{Reader, Truncated, Writer};

/// Encoded size of a [`Source`].
const SOURCE_BYTES: usize = 28;

/// A connection, and the subject that it published its request to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester<'a> {
    pub(crate) source: Source,
    pub(crate) subject: &'a [u8],
    /// Empty if unknown.
    pub(crate) user: &'a str,
}

impl<'a> Requester<'a> {
    /// Encodes the reply subject and the requester for the stream service, as two slices of one allocation.
    pub(crate) fn pack(self, reply: &[u8]) -> (Bytes, Bytes) {
        let Source {
            account,
            node,
            worker,
            conn,
        } = self.source;
        let mut buffer =
            Vec::with_capacity(reply.len() + self.subject.len() + self.user.len() + 2 + SOURCE_BYTES);
        buffer.extend_from_slice(reply);
        buffer.put_u32(account.0);
        buffer.put_u64(node);
        buffer.put_u64(worker as u64);
        buffer.put_u64(conn);
        buffer.put_bytes(self.user.as_bytes());
        buffer.extend_from_slice(self.subject);
        let buffer = Bytes::from(buffer);
        (buffer.slice(..reply.len()), buffer.slice(reply.len()..))
    }

    /// The inverse of [`Requester::pack`].
    ///
    /// # Errors
    /// The input is empty or truncated.
    pub(crate) fn unpack(packed: &'a [u8]) -> Result<Self, Truncated> {
        let mut bytes = Reader::new(packed);
        let source = Source {
            account: AccountId(bytes.u32()?),
            node: bytes.u64()?,
            worker: bytes.u64()? as usize,
            conn: bytes.u64()?,
        };
        let user = std::str::from_utf8(bytes.bytes()?).unwrap_or_default();
        let subject = bytes.rest();
        Ok(Self {
            source,
            subject,
            user,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_and_unpack_round_trip() {
        let source = Source {
            account: AccountId(3),
            node: 1 << 40,
            worker: 7,
            conn: 1 << 50,
        };
        for subject in [&b"$JS.ACK.S.c.1.2.3.4.5"[..], b""] {
            let requester = Requester {
                source,
                subject,
                user: "app",
            };
            let (reply, packed) = requester.pack(b"inbox");
            assert_eq!(reply, "inbox");
            assert_eq!(Requester::unpack(&packed).ok(), Some(requester));
        }
        assert!(Requester::unpack(b"").is_err());
    }
}
