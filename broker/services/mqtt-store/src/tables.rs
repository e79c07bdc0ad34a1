//! Table access to the internal streams, and the encoding of reads between nodes.

use bytes::Bytes;
use mainstem_record::{Origin, Reader, Truncated, Writer};
use mainstem_streams::table::{Mode, OnDamage, Page, Query, RemoteReadCodec, Schema, Table};
use mainstem_streams::{Error, StoredMessage};

use crate::record::read_text;
use crate::remote::{MqttPeerRequest, internal_stream_index};
use crate::store::{InternalStream, RETAINED, Store};

const REMOTE_READ_CODEC: RemoteReadCodec = RemoteReadCodec {
    request: |account, stream, query| {
        MqttPeerRequest::Read {
            account: account.into(),
            stream_index: internal_stream_index(stream),
            query: query.clone(),
        }
        .encode()
    },
    response: decode_page,
};

/// What readers do at a damaged message of the stream with this name. Retained values are independent of each other, so one
/// that cannot be read must not keep clients from the rest.
pub fn on_damage(stream: &str) -> OnDamage {
    if stream == RETAINED.name {
        OnDamage::Skip
    } else {
        OnDamage::Fail
    }
}

impl InternalStream {
    pub(crate) fn schema(&self) -> Schema {
        Schema {
            stream: self.name,
            origin: Origin::MQTT,
            remote: Some(REMOTE_READ_CODEC),
        }
    }
}

impl Store {
    pub fn table<'a>(&'a self, account: &'a str, internal_stream: &InternalStream) -> Table<'a> {
        internal_stream
            .schema()
            .table(&self.streams, account)
            .on_damage(on_damage(internal_stream.name))
    }

    /// The stream's last sequence, covering every write acknowledged before this call.
    pub async fn last_seq_of(&self, account: &str, internal_stream: &InternalStream) -> Result<u64, Error> {
        let query = Query {
            mode: Mode::End,
            is_fresh: true,
            ..Query::default()
        };
        Ok(self.table(account, internal_stream).read(&query).await?.last_seq)
    }

    /// Sends a request to the stream's leader. Returns `None` if this node is the leader.
    pub(crate) async fn request_leader(
        &self,
        account: &str,
        internal_stream: &InternalStream,
        request: &MqttPeerRequest,
    ) -> Result<Option<Bytes>, Error> {
        let stream = self.streams.look_up(account, internal_stream.name).await?;
        self.streams
            .cluster()
            .call_leader(&stream, request.encode())
            .await
    }
}

pub(crate) fn encode_query(query: &Query, out: &mut Vec<u8>) {
    out.put_u8(query.mode as u8 | u8::from(query.is_fresh) << 7);
    out.put_varint(query.subjects.len() as u64);
    query
        .subjects
        .iter()
        .for_each(|subject| out.put_bytes(subject.as_bytes()));
    out.put_varint(query.from);
    out.put_varint(query.up_to);
    out.put_varint(query.limit as u64);
    // Nodes from before format 8 ignore this optional end, and return a page of the default size.
    if query.max_bytes > 0 {
        out.put_varint(query.max_bytes as u64);
    }
}

pub(crate) fn decode_query(reader: &mut Reader<'_>) -> Result<Query, Truncated> {
    let bits = reader.u8()?;
    let mode = match bits & 0x7f {
        0 => Mode::Next,
        1 => Mode::Last,
        2 => Mode::End,
        3 => Mode::Wait,
        _ => return Err(Truncated),
    };
    let mut subjects = Vec::new();
    for _ in 0..reader.varint()? {
        subjects.push(read_text(reader)?);
    }
    Ok(Query {
        mode,
        subjects,
        from: reader.varint()?,
        up_to: reader.varint()?,
        limit: usize::try_from(reader.varint()?).map_err(|_| Truncated)?,
        max_bytes: if reader.is_empty() {
            0
        } else {
            usize::try_from(reader.varint()?).map_err(|_| Truncated)?
        },
        is_fresh: bits & 0x80 != 0,
    })
}

pub(crate) fn encode_page(page: &Page) -> Bytes {
    let bytes: usize = page
        .messages
        .iter()
        .map(|message| message.subject.len() + message.headers.len() + message.payload.len() + 32)
        .sum();
    let mut out = Vec::with_capacity(bytes + 32);
    out.put_varint(page.next);
    out.put_varint(page.last_seq);
    out.put_u8(u8::from(page.has_more));
    out.put_varint(page.messages.len() as u64);
    for message in &page.messages {
        out.put_varint(message.seq);
        out.put_u64(message.timestamp_ns);
        out.put_bytes(&message.subject);
        out.put_bytes(&message.headers);
        out.put_bytes(&message.payload);
    }
    // Nodes from before format 8 ignore this optional end.
    for key in &page.unreadable_keys {
        out.put_bytes(key);
    }
    out.into()
}

fn decode_page(response: &Bytes) -> Result<Page, Truncated> {
    let mut reader = Reader::new(response);
    let next = reader.varint()?;
    let last_seq = reader.varint()?;
    let is_cut = reader.u8()? != 0;
    let mut messages = Vec::new();
    for _ in 0..reader.varint()? {
        messages.push(StoredMessage {
            seq: reader.varint()?,
            timestamp_ns: reader.u64()?,
            subject: response.slice_ref(reader.bytes()?),
            headers: response.slice_ref(reader.bytes()?),
            payload: response.slice_ref(reader.bytes()?),
            last_seq: 0,
            pending: 0,
        });
    }
    let mut unreadable_keys = Vec::new();
    while !reader.is_empty() {
        unreadable_keys.push(response.slice_ref(reader.bytes()?));
    }
    Ok(Page {
        messages,
        unreadable_keys,
        next,
        last_seq,
        has_more: is_cut,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pages_round_trip(
            numbers: (u64, u64, bool),
            messages in prop::collection::vec((any::<u64>(), any::<Vec<u8>>(), any::<Vec<u8>>()), 0..4),
        ) {
            let message = |(seq, subject, payload): (u64, Vec<u8>, Vec<u8>)| StoredMessage {
                seq,
                timestamp_ns: seq,
                subject: subject.into(),
                headers: Bytes::new(),
                payload: payload.into(),
                last_seq: 0,
                pending: 0,
            };
            let piece = Page {
                messages: messages.into_iter().map(message).collect(),
                next: numbers.0,
                last_seq: numbers.1,
                has_more: numbers.2,
                unreadable_keys: vec![Bytes::from_static(b"key"); (numbers.0 % 3) as usize],
            };
            let bytes = encode_page(&piece);
            prop_assert_eq!(decode_page(&bytes), Ok(piece));
            prop_assert!(decode_page(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
