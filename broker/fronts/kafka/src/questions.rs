//! What nodes ask of each other's front.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};

use crate::brokers;
use crate::error::Refused;
use crate::front::Front;
use crate::orders::Order;
use crate::transactions::requests::Enlistment;
use wire_kafka::ErrorCode;

/// Begins each question: others begin theirs otherwise.
const MARK: u8 = b'K';
const VERSION: u8 = 1;

/// Where clients reach the node.
const ADDRESS: u8 = 0;
/// Something is to be done to a stream that the node leads.
const ORDER: u8 = 1;
/// Partitions are to be added to a transaction that the node coordinates.
const ENLISTMENT: u8 = 2;

/// The question of another node is about Kafka.
pub fn is_question(question: &[u8]) -> bool {
    question.first() == Some(&MARK)
}

pub(crate) fn address() -> Bytes {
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
pub(crate) async fn answer(front: &Arc<Front>, question: &[u8]) -> Option<Bytes> {
    let mut reader = Reader::new(question);
    let (MARK, VERSION) = (reader.u8().ok()?, reader.u8().ok()?) else {
        tracing::warn!("cannot decode a request from another node");
        return None;
    };
    match reader.u8().ok()? {
        ADDRESS => {
            let (host, port) = brokers::own_address(front)?;
            let mut out = Vec::new();
            out.put_bytes(host.as_bytes());
            out.put_varint(port.into());
            Some(out.into())
        }
        ORDER => {
            let mut next = || text(&mut reader).ok();
            let (account, stream, mark) = (next()?, next()?, next()?);
            let order = Order::decode(&mut reader).ok()?;
            let streams = Arc::clone(&front.store()?.streams);
            let mark = Some(&*mark).filter(|mark| !mark.is_empty());
            let done = order.carry_out(front, &streams, (&account, &stream), mark).await;
            outcome(done)
        }
        ENLISTMENT => {
            let done = Enlistment::decode(&mut reader)
                .ok()?
                .carry_out(&*front.store()?)
                .await;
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

pub(crate) fn read_address(answer: &[u8]) -> Option<(String, u16)> {
    let mut reader = Reader::new(answer);
    let host = text(&mut reader).ok()?;
    let port = reader.varint().ok()?;
    Some((host, u16::try_from(port).ok()?))
}

pub(crate) fn text(reader: &mut Reader<'_>) -> Result<String, Truncated> {
    let text = std::str::from_utf8(reader.bytes()?);
    text.map(str::to_owned).map_err(|_| Truncated)
}
