//! Request and response framing: a length prefix, a header and a message body.

use crate::api::Api;
use crate::codec::{Malformed, Reader, Value, Writer};

/// Size of the length prefix. The length does not include the prefix itself.
pub const FRAME_LENGTH_BYTES: usize = 4;

/// Reads a frame's length prefix. Returns `None` if the prefix is incomplete.
///
/// # Errors
/// The length is negative.
pub fn frame_bytes(start: &[u8]) -> Result<Option<usize>, Malformed> {
    let Some(length) = start.first_chunk() else {
        return Ok(None);
    };
    let length = usize::try_from(i32::from_be_bytes(*length));
    length.map(Some).map_err(|_| Malformed::Length)
}

/// A request header and its undecoded body.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub key: i16,
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    pub client_id: Option<&'a str>,
    /// `None` if the API or version is unsupported, so the body cannot be decoded.
    pub body: Option<(&'static Api, Reader<'a>)>,
}

impl<'a> Request<'a> {
    /// Parses a frame without its length prefix.
    ///
    /// # Errors
    /// The header is truncated or malformed.
    pub fn read(frame: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(frame, 0, false);
        let key = i16::read(&mut reader)?;
        let version = i16::read(&mut reader)?;
        let correlation_id = i32::read(&mut reader)?;
        let api = Api::from_key(key).filter(|api| api.supports(version));
        let Some(api) = api else {
            return Ok(Self {
                key,
                version,
                correlation_id,
                client_id: None,
                body: None,
            });
        };
        // The client ID uses the non-flexible encoding in all versions.
        let client_id = reader.string()?;
        let mut body = Reader::new(reader.rest(), version, api.is_flexible(version));
        body.end()?;
        Ok(Self {
            key,
            version,
            correlation_id,
            client_id,
            body: Some((api, body)),
        })
    }
}

/// Appends a response frame: length prefix, header, and the body written by `write`.
pub fn write_response_frame(
    out: &mut Vec<u8>,
    api: (&Api, i16),
    correlation_id: i32,
    write: impl FnOnce(&mut Writer<'_>),
) {
    let start = out.len();
    write(&mut begin_response(out, api, correlation_id));
    set_length(&mut out[start..], 0);
}

/// Appends a placeholder for the length prefix, and the response header.
pub(crate) fn begin_response<'a>(
    out: &'a mut Vec<u8>,
    (api, version): (&Api, i16),
    correlation_id: i32,
) -> Writer<'a> {
    out.extend_from_slice(&[0; FRAME_LENGTH_BYTES]);
    let mut writer = Writer {
        out,
        version,
        flexible: api.is_flexible(version),
    };
    correlation_id.write(&mut writer);
    // The ApiVersions response header is never flexible: the client does not know the broker's versions yet.
    if api.key != Api::API_VERSIONS.key {
        writer.end();
    }
    writer
}

/// Fills in the length prefix of `frame`, counting `extra_bytes` that are sent after this buffer.
pub(crate) fn set_length(frame: &mut [u8], extra_bytes: usize) {
    let length = (frame.len() - FRAME_LENGTH_BYTES + extra_bytes) as i32;
    frame[..FRAME_LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_version_keeps_its_correlation_id() {
        let frame = [0, 18, 0, 9, 0, 0, 0, 7, 0, 1, b'x'];
        let request = Request::read(&frame).unwrap();
        assert_eq!((request.key, request.version, request.correlation_id), (18, 9, 7));
        assert!(request.body.is_none());
        assert_eq!(Request::read(&frame[..7]).err(), Some(Malformed::Short));
    }

    #[test]
    fn negative_frame_length_is_an_error() {
        assert_eq!(frame_bytes(&[0, 0, 0]), Ok(None));
        assert_eq!(frame_bytes(&[0, 0, 1, 2, 9]), Ok(Some(258)));
        assert_eq!(frame_bytes(&[255; 4]), Err(Malformed::Length));
    }
}
