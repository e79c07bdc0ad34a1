//! Node-to-node calls of format 2. Their encoding is fixed by rolling upgrades.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::Service;
use wire_kafka::ErrorCode;

use crate::commands::PartitionCommand;
use crate::error::Refused;
use crate::service::Topics;
use crate::transactions::requests::Enlistment;

const SERVICE_TAG: u8 = Service::Kafka as u8;
const VERSION: u8 = 1;

/// Requests the node's advertised listeners.
const ADDRESS_REQUEST: u8 = 0;
/// Runs a command on a stream that the node leads.
const COMMAND_REQUEST: u8 = 1;
/// Adds partitions to a transaction that the node coordinates.
const ENLISTMENT_REQUEST: u8 = 2;

/// The listeners and rack that a node advertises to Kafka clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdvertisedListeners {
    /// Host and port of the internal listener, its plaintext port, the external listener and its plaintext port.
    /// The host is empty for all interfaces.
    pub listeners: [Option<(String, u16)>; 4],
    pub rack: Option<String>,
}

impl AdvertisedListeners {
    /// Port 0 means no listener.
    fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        for listener in &self.listeners {
            let (host, port) = listener.clone().unwrap_or_default();
            out.put_bytes(host.as_bytes());
            out.put_varint(port.into());
        }
        out.put_bytes(self.rack.as_deref().unwrap_or_default().as_bytes());
        out.into()
    }

    /// Decodes the response to [`address_request`].
    pub fn decode(response: &[u8]) -> Self {
        let mut reader = Reader::new(response);
        let listeners = std::array::from_fn(|_| {
            let host = read_text(&mut reader).ok()?;
            let port = u16::try_from(reader.varint().ok()?).ok()?;
            (port != 0).then_some((host, port))
        });
        let rack = read_text(&mut reader).ok().filter(|rack| !rack.is_empty());
        Self { listeners, rack }
    }
}

pub fn address_request() -> Bytes {
    Bytes::from_static(&[SERVICE_TAG, VERSION, ADDRESS_REQUEST])
}

pub(crate) fn command_request(
    account: &str,
    stream: &str,
    mark: Option<&str>,
    command: &PartitionCommand,
) -> Bytes {
    let mut out = vec![SERVICE_TAG, VERSION, COMMAND_REQUEST];
    for text in [account, stream, mark.unwrap_or_default()] {
        out.put_bytes(text.as_bytes());
    }
    command.encode(&mut out);
    out.into()
}

pub(crate) fn enlistment_request(enlistment: &Enlistment) -> Bytes {
    let mut out = vec![SERVICE_TAG, VERSION, ENLISTMENT_REQUEST];
    enlistment.encode(&mut out);
    out.into()
}

/// Handles a request from another node. `None` means that it had no effect here.
pub async fn handle_peer_request(
    store: Option<&Topics>,
    advertised: &AdvertisedListeners,
    request: &[u8],
) -> Option<Bytes> {
    let mut reader = Reader::new(request);
    let (SERVICE_TAG, VERSION) = (reader.u8().ok()?, reader.u8().ok()?) else {
        tracing::warn!("cannot decode a request from another node");
        return None;
    };
    match reader.u8().ok()? {
        ADDRESS_REQUEST => advertised
            .listeners
            .iter()
            .any(Option::is_some)
            .then(|| advertised.encode()),
        COMMAND_REQUEST => {
            let mut next = || read_text(&mut reader).ok();
            let account = next()?;
            let stream = next()?;
            let mark = next()?;
            let command = PartitionCommand::decode(&mut reader).ok()?;

            let mark = Some(&*mark).filter(|mark| !mark.is_empty());
            let result = command.execute(store?, (&account, &stream), mark).await;
            encode_outcome(result)
        }
        ENLISTMENT_REQUEST => {
            let result = Enlistment::decode(&mut reader).ok()?.execute(store?).await;
            encode_outcome(result.map_err(|error| (error, String::new())))
        }
        _ => None,
    }
}

/// Encodes a command's result. Returns `None` if another node leads the stream.
fn encode_outcome(result: Result<(), Refused>) -> Option<Bytes> {
    let (code, reason) = match result {
        Err((ErrorCode::NOT_LEADER_OR_FOLLOWER, _)) => return None,
        result => result.err().unwrap_or_default(),
    };
    let mut out = Vec::new();
    out.put_signed(code.0.into());
    out.put_bytes(reason.as_bytes());
    Some(out.into())
}

/// Decodes a command's result.
pub(crate) fn decode_outcome(response: &[u8]) -> Result<(), Refused> {
    let mut reader = Reader::new(response);
    let read = |reader: &mut Reader<'_>| Ok::<_, Truncated>((reader.signed()?, read_text(reader)?));
    match read(&mut reader) {
        Ok((0, _)) => Ok(()),
        Ok((code, reason)) => Err((ErrorCode(code as i16), reason)),
        Err(Truncated) => Err((ErrorCode::UNKNOWN_SERVER_ERROR, String::new())),
    }
}

pub(crate) fn read_text(reader: &mut Reader<'_>) -> Result<String, Truncated> {
    let text = std::str::from_utf8(reader.bytes()?);
    text.map(str::to_owned).map_err(|_| Truncated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_response_extends_that_of_older_nodes() {
        let old = b"\x02in\x07";
        let mut advertised = AdvertisedListeners::default();
        advertised.listeners[0] = Some(("in".into(), 7));
        assert_eq!(AdvertisedListeners::decode(old), advertised);
        advertised.listeners[2] = Some((String::new(), 9094));
        advertised.rack = Some("a".into());
        assert!(advertised.encode().starts_with(old));
        assert_eq!(AdvertisedListeners::decode(&advertised.encode()), advertised);
    }
}
