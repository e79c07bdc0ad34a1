//! The table of exchanges and bindings, and the encoding of its pages between nodes.

use bytes::Bytes;
use mainstem_record::{Origin, Reader, Truncated, Writer};
use mainstem_streams::StoredMessage;
use mainstem_streams::table::{Page, RemoteReadCodec, Schema};

use crate::request::TopologyRequest;
use crate::shared::STREAM;

pub(crate) const PAGE_ROWS: usize = 1_024;

/// Definition of the topology table. A node without a replica reads it through the leader: it can only watch the table, and
/// receives rows without their keys.
pub(crate) const TABLE: Schema = Schema {
    stream: STREAM,
    origin: Origin::AMQP,
    remote: Some(RemoteReadCodec {
        request: |account, _, query| TopologyRequest::Read { from: query.from }.encode(account),
        response: decode,
    }),
};

pub(crate) fn encode(page: &Page) -> Bytes {
    let mut out = Vec::new();
    out.put_varint(page.next);
    out.put_varint(page.messages.len() as u64);
    for row in &page.messages {
        out.put_varint(row.seq);
        out.put_u64(row.timestamp_ns);
        out.put_bytes(&row.payload);
    }
    // The headers of all rows come last, and only if any row has some.
    if page.messages.iter().any(|row| !row.headers.is_empty()) {
        page.messages.iter().for_each(|row| out.put_bytes(&row.headers));
    }
    out.into()
}

fn decode(bytes: &Bytes) -> Result<Page, Truncated> {
    let mut reader = Reader::new(bytes);
    let mut page = Page {
        next: reader.varint()?,
        ..Page::default()
    };
    for _ in 0..reader.varint()? {
        page.messages.push(StoredMessage {
            seq: reader.varint()?,
            timestamp_ns: reader.u64()?,
            payload: bytes.slice_ref(reader.bytes()?),
            ..StoredMessage::default()
        });
    }
    if !reader.is_empty() {
        for row in &mut page.messages {
            row.headers = bytes.slice_ref(reader.bytes()?);
        }
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pages_round_trip(next: u64, rows in prop::collection::vec(any::<(u64, u64, Vec<u8>, Option<String>)>(), 0..5)) {
            let rows = rows.into_iter().map(|(seq, timestamp_ns, payload, headers)| StoredMessage {
                seq,
                timestamp_ns,
                payload: payload.into(),
                headers: headers.unwrap_or_default().into(),
                ..StoredMessage::default()
            });
            let page = Page { messages: rows.collect(), next, ..Page::default() };
            let bytes = encode(&page);
            prop_assert_eq!(decode(&bytes), Ok(page));
            prop_assert!(decode(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
