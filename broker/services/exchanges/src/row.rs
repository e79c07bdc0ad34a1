//! Encoding and subjects of the rows in a topology stream.
//!
//! | Subject | Message |
//! |---|---|
//! | `$EXCHANGES.exchange.NAME` | An exchange |
//! | `$EXCHANGES.binding.NUMBER.DIGEST` | A binding of the exchange with that number |
//! | `$EXCHANGES.binding.NUMBER.alternate` | New owners of that exchange's alternate (format 4) |
//! | `$EXCHANGES.removed.SEQUENCE` | A tombstone that lists removed rows, the first of which has that sequence |

use crate::matching::Target;
use aws_lc_rs::digest::{SHA256, digest};
use mainstem_record::{Reader, Truncated, Writer};

use crate::exchange::{Exchange, number_of};

pub(crate) const PREFIX: &str = "$EXCHANGES.";
const VERSION: u8 = 1;
const EXCHANGE: u8 = 0;
const BINDING: u8 = 1;
const REMOVAL: u8 = 2;
const ALTERNATE_OWNERS: u8 = 3;

const DURABLE: u8 = 1;
const AUTO_DELETE: u8 = 1 << 1;
const INTERNAL: u8 = 1 << 2;

/// A binding's identity: the first 128 bits of its row's SHA-256.
pub(crate) type BindingId = u128;

/// Identifies the row of an exchange or a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowRef {
    /// The number of a binding's source exchange; 0 if the row is itself an exchange.
    pub(crate) source: u64,
    pub(crate) seq: u64,
}

impl From<RowRef> for (u64, u64) {
    fn from(row_ref: RowRef) -> Self {
        (row_ref.source, row_ref.seq)
    }
}

impl From<(u64, u64)> for RowRef {
    fn from((source, seq): (u64, u64)) -> Self {
        Self { source, seq }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Row<'a> {
    Exchange(&'a str, Exchange),
    Binding(BindingRow<'a>),
    Removal(Vec<RowRef>),
    /// The row's header replaces the owners of this exchange. The exchange's own row cannot be rewritten, because its number
    /// derives from that row's sequence.
    AlternateOwners(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BindingRow<'a> {
    /// The number of the source exchange.
    pub(crate) source: u64,
    pub(crate) to: BindingTarget<'a>,
    pub(crate) key: &'a [u8],
    /// AMQP table fields, sorted by name.
    pub(crate) arguments: &'a [u8],
}

/// The destination of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BindingTarget<'a> {
    Queue(&'a str),
    /// Identified by its number.
    Exchange(u64),
}

impl RowRef {
    pub(crate) fn of_exchange(seq: u64) -> Self {
        Self { source: 0, seq }
    }

    /// The exchange's number, if this row is an exchange.
    pub(crate) fn exchange(self) -> Option<u64> {
        (self.source == 0).then(|| number_of(self.seq))
    }
}

impl BindingTarget<'_> {
    pub(crate) fn target(self) -> Target {
        match self {
            Self::Queue(name) => Target::Queue(queue_number(name)),
            Self::Exchange(number) => Target::Exchange(number),
        }
    }
}

/// Hashes a queue's name. Consistent hashing depends on the result, so it must never change.
pub(crate) fn queue_number(name: &str) -> u64 {
    (sha256_prefix(name.as_bytes()) >> 64) as u64
}

fn sha256_prefix(bytes: &[u8]) -> BindingId {
    let digest = digest(&SHA256, bytes);
    let first = digest.as_ref().first_chunk().copied();
    BindingId::from_be_bytes(first.unwrap_or_default())
}

impl<'a> Row<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        match self {
            Self::Exchange(name, exchange) => {
                let flags = [
                    (exchange.durable, DURABLE),
                    (exchange.auto_delete, AUTO_DELETE),
                    (exchange.internal, INTERNAL),
                ];
                out.put_u8(EXCHANGE);
                out.put_bytes(name.as_bytes());
                out.put_bytes(exchange.kind.as_bytes());
                out.put_u8(
                    flags
                        .iter()
                        .filter(|(is_set, _)| *is_set)
                        .map(|(_, flag)| flag)
                        .sum(),
                );
                out.put_bytes(&exchange.arguments);
            }
            Self::Binding(binding) => {
                out.put_u8(BINDING);
                out.put_varint(binding.source);
                match binding.to {
                    BindingTarget::Queue(name) => {
                        out.put_u8(0);
                        out.put_bytes(name.as_bytes());
                    }
                    BindingTarget::Exchange(number) => {
                        out.put_u8(1);
                        out.put_varint(number);
                    }
                }
                out.put_bytes(binding.key);
                out.put_bytes(binding.arguments);
            }
            Self::AlternateOwners(number) => {
                out.put_u8(ALTERNATE_OWNERS);
                out.put_varint(*number);
            }
            Self::Removal(row_refs) => {
                out.put_u8(REMOVAL);
                out.put_varint(row_refs.len() as u64);
                for row_ref in row_refs {
                    out.put_varint(row_ref.source);
                    out.put_varint(row_ref.seq);
                }
            }
        }
        out
    }

    /// Returns `None` for a malformed row or an unknown version.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        match reader.u8() {
            Ok(VERSION) => Self::read(&mut reader).ok(),
            _ => None,
        }
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Truncated> {
        Ok(match reader.u8()? {
            EXCHANGE => {
                let name = read_str(reader)?;
                let kind = read_str(reader)?.into();
                let flags = reader.u8()?;
                let exchange = Exchange {
                    kind,
                    durable: flags & DURABLE != 0,
                    auto_delete: flags & AUTO_DELETE != 0,
                    internal: flags & INTERNAL != 0,
                    arguments: reader.bytes()?.into(),
                };
                Self::Exchange(name, exchange)
            }
            BINDING => Self::Binding(BindingRow {
                source: reader.varint()?,
                to: match reader.u8()? {
                    0 => BindingTarget::Queue(read_str(reader)?),
                    1 => BindingTarget::Exchange(reader.varint()?),
                    _ => return Err(Truncated),
                },
                key: reader.bytes()?,
                arguments: reader.bytes()?,
            }),
            ALTERNATE_OWNERS => Self::AlternateOwners(reader.varint()?),
            REMOVAL => {
                let mut row_refs = Vec::new();
                for _ in 0..reader.varint()? {
                    let source = reader.varint()?;
                    let seq = reader.varint()?;
                    row_refs.push(RowRef { source, seq });
                }
                Self::Removal(row_refs)
            }
            _ => return Err(Truncated),
        })
    }
}

/// The subject of an encoded row; `None` if it does not decode.
pub(crate) fn subject(row: &[u8]) -> Option<String> {
    Some(match Row::decode(row)? {
        Row::Exchange(name, _) => format!("{PREFIX}exchange.{}", escape_token(name)),
        Row::Binding(binding) => format!(
            "{}{:032x}",
            binding_subject_prefix(binding.source),
            binding_id(row)
        ),
        Row::AlternateOwners(number) => format!("{}alternate", binding_subject_prefix(number)),
        Row::Removal(row_refs) => format!("{PREFIX}removed.{}", row_refs.first()?.seq),
    })
}

pub(crate) fn binding_id(row: &[u8]) -> BindingId {
    sha256_prefix(row)
}

/// The subject prefix of an exchange's bindings.
pub(crate) fn binding_subject_prefix(exchange: u64) -> String {
    format!("{PREFIX}binding.{exchange}.")
}

/// Decodes a row if it is a binding.
pub(crate) fn binding(row: &[u8]) -> Option<BindingRow<'_>> {
    match Row::decode(row) {
        Some(Row::Binding(binding)) => Some(binding),
        _ => None,
    }
}

/// Escapes a name as a single subject token, without collisions.
fn escape_token(name: &str) -> String {
    let mut token = String::with_capacity(name.len());
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => token.push(byte.into()),
            _ => token.push_str(&format!("%{byte:02X}")),
        }
    }
    token
}

pub(crate) fn read_str<'a>(reader: &mut Reader<'a>) -> Result<&'a str, Truncated> {
    std::str::from_utf8(reader.bytes()?).map_err(|_| Truncated)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assert_round_trip(row: &Row<'_>) -> Result<(), TestCaseError> {
        let bytes = row.encode();
        let decoded = Row::decode(&bytes);
        prop_assert_eq!(decoded.as_ref(), Some(row));
        // Truncation is detected.
        prop_assert_eq!(Row::decode(&bytes[..bytes.len() - 1]), None);
        Ok(())
    }

    proptest! {
        #[test]
        fn rows_come_back(
            (name, kind, flags, arguments) in (".{0,8}", ".{0,8}", any::<[bool; 3]>(), any::<Vec<u8>>()),
            (source, number, key) in (any::<u64>(), prop::option::of(any::<u64>()), any::<Vec<u8>>()),
            row_refs in prop::collection::vec(any::<(u64, u64)>(), 1..9),
        ) {
            let exchange = Exchange {
                kind: kind.into(),
                durable: flags[0],
                auto_delete: flags[1],
                internal: flags[2],
                arguments: arguments.clone().into(),
            };
            assert_round_trip(&Row::Exchange(&name, exchange))?;
            let to = number.map_or(BindingTarget::Queue(&name), BindingTarget::Exchange);
            assert_round_trip(&Row::Binding(BindingRow { source, to, key: &key, arguments: &arguments }))?;
            let row_refs = row_refs.into_iter().map(|(source, seq)| RowRef { source, seq });
            assert_round_trip(&Row::Removal(row_refs.collect()))?;
            assert_round_trip(&Row::AlternateOwners(source))?;
        }

        #[test]
        fn any_bytes_are_read(bytes: Vec<u8>) {
            Row::decode(&bytes);
        }

        #[test]
        fn each_name_is_a_token_of_its_own(one in ".{1,8}", other in ".{1,8}") {
            prop_assert_eq!(escape_token(&one) == escape_token(&other), one == other);
            prop_assert!(!escape_token(&one).contains(['.', '*', '>', ' ']));
        }
    }

    /// The stored encoding must never change.
    #[test]
    fn encoding_is_stable() {
        let row = Row::Binding(BindingRow {
            source: 300,
            to: BindingTarget::Queue("q"),
            key: b"a.b",
            arguments: b"",
        });
        let bytes = row.encode();
        assert_eq!(bytes, b"\x01\x01\xac\x02\x00\x01q\x03a.b\x00");
        assert_eq!(
            subject(&bytes).unwrap(),
            "$EXCHANGES.binding.300.98a1ba5d0e4c9eef00d03276cf74fd4c"
        );
        assert_eq!(queue_number("q"), 0x8e35_c2cd_3bf6_641b);
        let row = Row::Removal(vec![RowRef::of_exchange(7), RowRef { source: 300, seq: 9 }]);
        let bytes = row.encode();
        assert_eq!(bytes, b"\x01\x02\x02\x00\x07\xac\x02\x09");
        assert_eq!(subject(&bytes).unwrap(), "$EXCHANGES.removed.7");
        let row = Row::Exchange("a.b", Exchange::new("direct", &wire_amqp::Table::default()));
        let bytes = row.encode();
        assert_eq!(bytes, b"\x01\x00\x03a.b\x06direct\x01\x00");
        assert_eq!(subject(&bytes).unwrap(), "$EXCHANGES.exchange.a%2Eb");
    }
}
