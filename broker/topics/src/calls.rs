//! Node-to-node calls of format 2. Their encoding is fixed by rolling upgrades.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::Service;
use wire_kafka::ErrorCode;

use crate::error::Refused;
use crate::orders::Order;
use crate::service::Topics;
use crate::transactions::requests::Enlistment;

const MARK: u8 = Service::Kafka as u8;
const VERSION: u8 = 1;

/// Where clients reach the node.
const ADDRESS: u8 = 0;
/// Something is to be done to a stream that the node leads.
const ORDER: u8 = 1;
/// Partitions are to be added to a transaction that the node coordinates.
const ENLISTMENT: u8 = 2;

pub fn address() -> Bytes {
    Bytes::from_static(&[MARK, VERSION, ADDRESS])
}

pub(crate) fn order(account: &str, stream: &str, mark: Option<&str>, order: &Order) -> Bytes {
    let mut out = vec![MARK, VERSION, ORDER];
    for text in [account, stream, mark.unwrap_or_default()] {
        out.put_bytes(text.as_bytes());
    }
    order.encode(&mut out);
    out.into()
}

pub(crate) fn enlistment(enlistment: &Enlistment) -> Bytes {
    let mut out = vec![MARK, VERSION, ENLISTMENT];
    enlistment.encode(&mut out);
    out.into()
}

/// Answers a question; `None`: nothing took effect here.
/// `address` is where Kafka clients reach this node.
pub async fn answer(
    store: Option<&Topics>,
    address: Option<(String, u16)>,
    question: &[u8],
) -> Option<Bytes> {
    let mut reader = Reader::new(question);
    let (MARK, VERSION) = (reader.u8().ok()?, reader.u8().ok()?) else {
        tracing::warn!("cannot decode a request from another node");
        return None;
    };
    match reader.u8().ok()? {
        ADDRESS => {
            let (host, port) = address?;
            let mut out = Vec::new();
            out.put_bytes(host.as_bytes());
            out.put_varint(port.into());
            Some(out.into())
        }
        ORDER => {
            let mut next = || text(&mut reader).ok();
            let (account, stream, mark) = (next()?, next()?, next()?);
            let order = Order::decode(&mut reader).ok()?;

            let mark = Some(&*mark).filter(|mark| !mark.is_empty());
            let done = order.carry_out(store?, (&account, &stream), mark).await;
            outcome(done)
        }
        ENLISTMENT => {
            let done = Enlistment::decode(&mut reader).ok()?.carry_out(store?).await;
            outcome(done.map_err(|error| (error, String::new())))
        }
        _ => None,
    }
}

/// `None`: another node leads the stream.
fn outcome(done: Result<(), Refused>) -> Option<Bytes> {
    let (code, why) = match done {
        Err((ErrorCode::NOT_LEADER_OR_FOLLOWER, _)) => return None,
        done => done.err().unwrap_or_default(),
    };
    let mut out = Vec::new();
    out.put_signed(code.0.into());
    out.put_bytes(why.as_bytes());
    Some(out.into())
}

/// What became of an order.
pub(crate) fn read_outcome(answer: &[u8]) -> Result<(), Refused> {
    let mut reader = Reader::new(answer);
    let read = |reader: &mut Reader<'_>| Ok::<_, Truncated>((reader.signed()?, text(reader)?));
    match read(&mut reader) {
        Ok((0, _)) => Ok(()),
        Ok((code, why)) => Err((ErrorCode(code as i16), why)),
        Err(Truncated) => Err((ErrorCode::UNKNOWN_SERVER_ERROR, String::new())),
    }
}

pub fn read_address(answer: &[u8]) -> Option<(String, u16)> {
    let mut reader = Reader::new(answer);
    let host = text(&mut reader).ok()?;
    let port = reader.varint().ok()?;
    Some((host, u16::try_from(port).ok()?))
}

pub(crate) fn text(reader: &mut Reader<'_>) -> Result<String, Truncated> {
    let text = std::str::from_utf8(reader.bytes()?);
    text.map(str::to_owned).map_err(|_| Truncated)
}
