//! Requests between MQTT frontends, from nodes that have no replica of a stream or do not lead it.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::table::Query;
use mainstem_streams::{Error, Service};

use crate::record::read_text;
use crate::shared_groups;
use crate::store::{INTERNAL_STREAMS, SESSIONS, Store};
use crate::tables::{decode_query, encode_page, encode_query};

const SERVICE_TAG: u8 = Service::Mqtt as u8;
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MqttPeerRequest {
    /// Reads from a stream. `stream_index` is its position in [`INTERNAL_STREAMS`].
    Read {
        account: Box<str>,
        stream_index: u8,
        query: Query,
    },
    /// Deletes a message.
    Remove {
        account: Box<str>,
        stream_index: u8,
        seq: u64,
    },
    /// Ensures that a shared subscription's consumer exists.
    EnsureShareConsumer { account: Box<str>, filter: Box<str> },
    /// Lists the consumers of shared subscriptions, with their ack floors.
    ListGroups { account: Box<str> },
    /// See [`Store::removed_sessions`].
    FindRemoved {
        account: Box<str>,
        end: u64,
        seqs: Vec<u64>,
    },
}

impl MqttPeerRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![SERVICE_TAG, VERSION];
        match self {
            Self::Read {
                account,
                stream_index,
                query,
            } => {
                out.put_u8(0);
                out.put_bytes(account.as_bytes());
                out.put_u8(*stream_index);
                encode_query(query, &mut out);
            }
            Self::Remove {
                account,
                stream_index,
                seq,
            } => {
                out.put_u8(1);
                out.put_bytes(account.as_bytes());
                out.put_u8(*stream_index);
                out.put_varint(*seq);
            }
            Self::EnsureShareConsumer { account, filter } => {
                out.put_u8(2);
                out.put_bytes(account.as_bytes());
                out.put_bytes(filter.as_bytes());
            }
            Self::FindRemoved { account, end, seqs } => {
                out.put_u8(4);
                out.put_bytes(account.as_bytes());
                out.put_varint(*end);
                put_seqs(&mut out, seqs);
            }
            Self::ListGroups { account } => {
                out.put_u8(3);
                out.put_bytes(account.as_bytes());
            }
        }
        out.into()
    }

    fn decode(request: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(request);
        let (SERVICE_TAG, VERSION) = (reader.u8()?, reader.u8()?) else {
            return Err(Truncated);
        };
        let kind = reader.u8()?;
        let account = read_text(&mut reader)?;
        Ok(match kind {
            0 => Self::Read {
                account,
                stream_index: reader.u8()?,
                query: decode_query(&mut reader)?,
            },
            1 => Self::Remove {
                account,
                stream_index: reader.u8()?,
                seq: reader.varint()?,
            },
            2 => Self::EnsureShareConsumer {
                account,
                filter: read_text(&mut reader)?,
            },
            3 => Self::ListGroups { account },
            4 => Self::FindRemoved {
                account,
                end: reader.varint()?,
                seqs: read_seqs(&mut reader)?,
            },
            _ => return Err(Truncated),
        })
    }
}

fn put_seqs(out: &mut Vec<u8>, seqs: &[u64]) {
    out.put_varint(seqs.len() as u64);
    seqs.iter().for_each(|seq| out.put_varint(*seq));
}

fn read_seqs(reader: &mut Reader<'_>) -> Result<Vec<u64>, Truncated> {
    (0..reader.varint()?).map(|_| reader.varint()).collect()
}

pub(crate) fn internal_stream_index(stream: &str) -> u8 {
    INTERNAL_STREAMS
        .iter()
        .position(|known| known.name == stream)
        .unwrap_or_default() as u8
}

impl Store {
    /// Returns which of these session rows were removed, and the number of rows below `end`.
    pub(super) async fn removed_sessions(
        &self,
        account: &str,
        seqs: &[u64],
        end: u64,
    ) -> Result<(Vec<u64>, u64), Error> {
        if !self.streams.cluster().has_replica(account, SESSIONS.name) {
            let request = MqttPeerRequest::FindRemoved {
                account: account.into(),
                end,
                seqs: seqs.to_vec(),
            };
            if let Some(response) = self.request_leader(account, &SESSIONS, &request).await? {
                let mut reader = Reader::new(&response);
                let decoded = read_seqs(&mut reader).and_then(|removed| Ok((removed, reader.varint()?)));
                return decoded.map_err(|_| Error::NotAvailable);
            }
        }
        self.streams
            .reads()
            .removed_among(account, SESSIONS.name, seqs, end)
            .await
    }

    /// Handles a request from another node. Returns `None` if this node cannot serve it.
    pub(crate) async fn handle_peer_request(self: Arc<Self>, request: Bytes) -> Option<Bytes> {
        let request = match MqttPeerRequest::decode(&request) {
            Ok(request) => request,
            Err(error) => {
                tracing::warn!("cannot decode a request from another node: {error}");
                return None;
            }
        };
        match request {
            MqttPeerRequest::Read {
                account,
                stream_index,
                query,
            } => {
                let stream_index = INTERNAL_STREAMS.get(usize::from(stream_index))?;
                let found = self.table(&account, stream_index).read_local(&query).await;
                found.ok().map(|page| encode_page(&page))
            }
            MqttPeerRequest::Remove {
                account,
                stream_index,
                seq,
            } => {
                let stream_index = INTERNAL_STREAMS.get(usize::from(stream_index))?;
                self.table(&account, stream_index)
                    .remove(seq)
                    .await
                    .is_ok()
                    .then(Bytes::new)
            }
            MqttPeerRequest::EnsureShareConsumer { account, filter } => {
                let since = self.create_share_consumer_locally(&account, &filter).await.ok()?;
                let mut out = Vec::new();
                if self.streams.cluster().load_format_version() >= 8 {
                    out.put_varint(since);
                }
                Some(out.into())
            }
            MqttPeerRequest::FindRemoved { account, end, seqs } => {
                let found = self
                    .streams
                    .reads()
                    .removed_among(&account, SESSIONS.name, &seqs, end);
                let (removed, count) = found.await.ok()?;
                let mut out = Vec::new();
                put_seqs(&mut out, &removed);
                out.put_varint(count);
                Some(out.into())
            }
            MqttPeerRequest::ListGroups { account } => {
                let groups = self.local_groups(&account).await;
                groups.ok().map(|groups| shared_groups::encode(&groups))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstem_streams::table::Mode;

    use super::*;

    #[test]
    fn requests_round_trip() {
        let requests = [
            MqttPeerRequest::Read {
                account: "A".into(),
                stream_index: 2,
                query: Query {
                    mode: Mode::Last,
                    subjects: vec!["a.>".into(), "a".into()],
                    from: 300,
                    up_to: u64::MAX,
                    limit: 7,
                    max_bytes: 65_536,
                    is_fresh: true,
                },
            },
            MqttPeerRequest::Remove {
                account: "A".into(),
                stream_index: 1,
                seq: 1 << 40,
            },
            MqttPeerRequest::EnsureShareConsumer {
                account: "A".into(),
                filter: "$share/g/a/#".into(),
            },
            MqttPeerRequest::ListGroups { account: "A".into() },
            MqttPeerRequest::FindRemoved {
                account: "A".into(),
                end: 400,
                seqs: vec![300, 2],
            },
        ];
        for request in requests {
            let bytes = request.encode();
            assert_eq!(bytes[0], b'M');
            assert_eq!(MqttPeerRequest::decode(&bytes), Ok(request));
            assert!(MqttPeerRequest::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
