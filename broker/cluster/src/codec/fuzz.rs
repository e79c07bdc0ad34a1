//! Entry point for the fuzz target, which cannot access the codec's private types.

use bytes::Bytes;

use super::encode::Encoder;
use super::{Record, Request, Status, decode};

/// Decodes arbitrary bytes as a request, a status and a message, and checks that whatever decodes survives a round trip.
///
/// # Panics
/// A round trip changes the value.
pub fn check_round_trips(bytes: &[u8]) {
    if let Ok(request) = Request::decode(bytes) {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
    if let Ok(status) = Status::decode(bytes) {
        assert_eq!(Status::decode(&status.encode()), Ok(status));
    }
    if let Some(encoded) = reencode(&Bytes::copy_from_slice(bytes)) {
        assert_eq!(reencode(&encoded), Some(encoded));
    }
}

/// Decodes and re-encodes a message. Returns `None` if it is malformed or has no records.
fn reencode(message: &Bytes) -> Option<Bytes> {
    let mut encoder = Encoder::default();
    let decoded = decode(message, &mut |record| match record {
        Record::Message(message) => encoder.message(&message),
        Record::Urls(urls) => encoder.urls(&urls),
        Record::LeafUrls(urls) => encoder.leaf_urls(&urls),
        Record::WebsocketUrls(urls) => encoder.websocket_urls(&urls),
        Record::InterestComplete => encoder.interest_complete(),
    });
    (decoded.is_ok() && !encoder.is_empty()).then(|| encoder.take())
}
