//! The stored form of a session: one message per client in the session stream.

use mainstem_record::{Reader, Truncated, Writer};
use wire_mqtt::QoS;

use crate::resends::Resends;
use crate::subscription::Options;
use crate::will::Will;

const VERSION: u8 = 1;

/// A delivery that the client has not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlightDelivery {
    pub id: u16,
    pub seq: u64,
    pub qos: QoS,
    /// Whether PUBREC was received for this QoS 2 message, so that only PUBREL and PUBCOMP remain.
    pub is_released: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The [grant](mainstem_core::auth::Principal::owner) of the session's owner. Empty for an anonymous client.
    pub user: Box<str>,
    pub expiry_s: u32,
    /// The ID of the process that the client is connected to, or 0 if it is offline.
    pub attached_process: u64,
    /// The connection's ID in that process.
    pub conn: u64,
    /// Time of the disconnect, in milliseconds since the Unix epoch.
    pub detached_ms: u64,
    /// The first stream sequence not yet delivered.
    pub cursor: u64,
    pub subscriptions: Vec<(Box<str>, Options)>,
    pub in_flight: Vec<InFlightDelivery>,
    pub received_qos2: Vec<(u16, u32)>,
    pub will: Option<Will>,
    pub extension: Extension,
}

/// The optional end of a record. Records from before format 5 have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extension {
    /// For authorizing a will, if the record's subject has only a digest.
    pub client_id: Option<Box<str>>,
    /// The packet IDs and consumers of shared deliveries that may not be [claimed](crate::claims) yet.
    pub claims: Vec<(u16, Box<str>)>,
    /// Unfinished replays of retained messages to new subscriptions: the subject filter, and the first and last sequence still
    /// to send.
    pub retained_replays: Vec<(Vec<u8>, u64, u64)>,
    /// Sequences and encoded copies of unacknowledged retained messages, kept here because a newer value would remove them from
    /// their stream.
    pub retained_copies: Vec<(u64, Vec<u8>)>,
    /// Publishes that a destination refused and the client is expected to resend.
    pub resends: Resends,
    /// The session has ended, and the record remains only for `resends`.
    pub has_ended: bool,
    /// The subscriptions that start after the session's cursor. From format 8.
    pub subscription_starts: Vec<SubscriptionStart>,
}

/// The start of a subscription in the message stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionStart {
    pub filter: Box<str>,
    /// Messages up to this sequence predate the subscription.
    pub since: u64,
}

impl Extension {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.client_id.as_deref().unwrap_or_default().as_bytes());
        out.put_varint(self.claims.len() as u64);
        for (id, consumer) in &self.claims {
            out.put_varint(u64::from(*id));
            out.put_bytes(consumer.as_bytes());
        }
        out.put_varint(self.retained_replays.len() as u64);
        for (filter, first, last) in &self.retained_replays {
            out.put_bytes(filter);
            out.put_varint(*first);
            out.put_varint(*last);
        }
        out.put_varint(self.retained_copies.len() as u64);
        for (seq, copy) in &self.retained_copies {
            out.put_u64(*seq);
            out.put_bytes(copy);
        }
        if !self.resends.is_empty() || self.has_ended || !self.subscription_starts.is_empty() {
            out.put_u8(self.has_ended.into());
            self.resends.encode(out);
        }
        if !self.subscription_starts.is_empty() {
            out.put_varint(self.subscription_starts.len() as u64);
            for start in &self.subscription_starts {
                out.put_bytes(start.filter.as_bytes());
                out.put_varint(start.since);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        let mut extension = Self {
            client_id: Some(read_text(reader)?).filter(|id| !id.is_empty()),
            ..Self::default()
        };
        for _ in 0..reader.varint()? {
            extension.claims.push((read_number(reader)?, read_text(reader)?));
        }
        for _ in 0..reader.varint()? {
            extension
                .retained_replays
                .push((reader.bytes()?.into(), reader.varint()?, reader.varint()?));
        }
        for _ in 0..reader.varint()? {
            extension
                .retained_copies
                .push((reader.u64()?, reader.bytes()?.into()));
        }
        if !reader.is_empty() {
            extension.has_ended = reader.u8()? != 0;
            extension.resends = Resends::read(reader)?;
        }
        if !reader.is_empty() {
            for _ in 0..reader.varint()? {
                extension.subscription_starts.push(SubscriptionStart {
                    filter: read_text(reader)?,
                    since: reader.varint()?,
                });
            }
        }
        Ok(extension)
    }
}

impl Record {
    /// Whether the session is this user's, whatever roles its token had.
    pub fn belongs_to(&self, user: &str) -> bool {
        mainstem_auth::owner_name(&self.user) == user
    }

    /// The subject filters of the unshared QoS 1 and 2 subscriptions.
    pub fn stored_filters(&self) -> impl Iterator<Item = Vec<u8>> {
        let stored = self
            .subscriptions
            .iter()
            .filter(|(_, options)| options.qos != QoS::AtMostOnce);
        let subjects = stored.filter_map(|(filter, options)| options.subjects(filter));
        let unshared = subjects.filter(|subjects| subjects.group.is_none());
        unshared.flat_map(|subjects| subjects.filters)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.put_bytes(self.user.as_bytes());
        out.put_varint(u64::from(self.expiry_s));
        out.put_u64(self.attached_process);
        out.put_varint(self.conn);
        out.put_varint(self.detached_ms);
        out.put_varint(self.cursor);
        out.put_varint(self.subscriptions.len() as u64);
        for (filter, options) in &self.subscriptions {
            out.put_bytes(filter.as_bytes());
            out.put_u8(options.to_bits());
            out.put_varint(u64::from(options.subscription_id));
        }
        out.put_varint(self.in_flight.len() as u64);
        for in_flight in &self.in_flight {
            out.put_varint(u64::from(in_flight.id));
            out.put_u64(in_flight.seq);
            out.put_u8(in_flight.qos as u8 | u8::from(in_flight.is_released) << 2);
        }
        out.put_varint(self.received_qos2.len() as u64);
        for (id, number) in &self.received_qos2 {
            out.put_varint(u64::from(*id));
            out.put_u32(*number);
        }
        out.put_u8(u8::from(self.will.is_some()));
        if let Some(will) = &self.will {
            will.encode(&mut out);
        }
        if self.extension != Extension::default() {
            self.extension.encode(&mut out);
        }
        out
    }

    /// Returns `None` if the bytes are not a record, or have a newer version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        match reader.u8() {
            Ok(VERSION) => Self::read(&mut reader).ok(),
            _ => None,
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        let mut record = Self {
            user: read_text(reader)?,
            expiry_s: read_number(reader)?,
            attached_process: reader.u64()?,
            conn: reader.varint()?,
            detached_ms: reader.varint()?,
            cursor: reader.varint()?,
            ..Self::default()
        };
        for _ in 0..reader.varint()? {
            let filter = read_text(reader)?;
            let bits = reader.u8()?;
            let options = Options::from_bits(bits, read_number(reader)?);
            record.subscriptions.push((filter, options));
        }
        for _ in 0..reader.varint()? {
            let id = read_number(reader)?;
            let seq = reader.u64()?;
            let bits = reader.u8()?;
            record.in_flight.push(InFlightDelivery {
                id,
                seq,
                qos: QoS::from_bits(bits & 3).ok_or(Truncated)?,
                is_released: bits & 4 != 0,
            });
        }
        for _ in 0..reader.varint()? {
            record.received_qos2.push((read_number(reader)?, reader.u32()?));
        }
        if reader.u8()? != 0 {
            record.will = Some(Will::decode(reader)?);
        }
        if !reader.is_empty() {
            record.extension = Extension::read(reader)?;
        }
        Ok(record)
    }
}

pub(crate) fn read_text(reader: &mut Reader<'_>) -> Result<Box<str>, Truncated> {
    std::str::from_utf8(reader.bytes()?)
        .map(Into::into)
        .map_err(|_| Truncated)
}

pub(crate) fn read_number<T: TryFrom<u64>>(reader: &mut Reader<'_>) -> Result<T, Truncated> {
    T::try_from(reader.varint()?).map_err(|_| Truncated)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_round_trip(
            user in ".{0,8}",
            numbers: (u32, u64, u64, u64),
            filters in prop::collection::vec((".{0,8}", 0..32_u8, any::<u32>()), 0..4),
            delivery in prop::collection::vec((any::<u16>(), any::<u64>(), 0..3_u8, any::<bool>()), 0..4),
            received: Vec<(u16, u32)>,
            extension in proptest::option::of((proptest::option::of(".+"), any::<(u16, String, Vec<u8>, u64, u64)>())),
            will in prop::option::of((".{1,8}", any::<Vec<u8>>(), any::<u32>(), any::<bool>())),
        ) {
            let record = Record {
                user: user.into(),
                expiry_s: numbers.0,
                attached_process: numbers.1,
                conn: numbers.3,
                detached_ms: numbers.2,
                cursor: numbers.3,
                subscriptions: filters
                    .into_iter()
                    .filter(|(_, bits, _)| bits & 3 != 3)
                    .map(|(filter, bits, id)| (filter.into(), Options::from_bits(bits, id)))
                    .collect(),
                in_flight: delivery
                    .into_iter()
                    .map(|(id, seq, qos, is_released)| InFlightDelivery {
                        id,
                        seq,
                        qos: QoS::from_bits(qos).unwrap_or_default(),
                        is_released,
                    })
                    .collect(),
                received_qos2: received,
                extension: extension.map_or_else(Extension::default, |(client_id, (id, name, bytes, first, last))| Extension {
                    client_id: client_id.map(Into::into),
                    subscription_starts: Vec::from_iter(
                        (id % 2 == 0).then(|| SubscriptionStart { filter: name.as_str().into(), since: first }),
                    ),
                    claims: vec![(id, name.into())],
                    retained_replays: vec![(bytes.clone(), first, last)],
                    retained_copies: vec![(last, bytes)],
                    ..Extension::default()
                }),
                will: will.map(|(topic, payload, delay_s, retain)| Will {
                    topic: topic.into(),
                    payload: payload.into(),
                    headers: Box::default(),
                    qos: QoS::AtLeastOnce,
                    retain,
                    delay_s,
                }),
            };
            let bytes = record.encode();
            prop_assert_eq!(Record::decode(&bytes), Some(record));
            // A truncated record is rejected.
            prop_assert!(Record::decode(&bytes[..bytes.len() - 1]).is_none());
        }
    }
}
