//! Removes the user directory from a backup archive, so that a restore without users never sends their password hashes.

use mainstem_rpc::Message as _;

use super::framing::Decoder;
use super::{BackupError, Encoder, Header, Kind};

/// Strips the user directory from an archive as its bytes arrive. The output gets a checksum only if the input's is valid.
pub struct WithoutDirectory {
    decoder: Decoder,
    /// The encoder of the output archive; `None` once the output is complete.
    encoder: Option<Encoder>,
}

impl Default for WithoutDirectory {
    fn default() -> Self {
        Self {
            decoder: Decoder::default(),
            encoder: Some(Encoder::new()),
        }
    }
}

impl WithoutDirectory {
    /// Takes the next bytes of the archive, and returns the next bytes of the result, which may be none.
    pub fn convert(&mut self, bytes: &[u8]) -> Result<Vec<u8>, BackupError> {
        self.decoder.feed(bytes);
        while let Some(encoder) = &mut self.encoder {
            match self.decoder.next()? {
                None => return Ok(encoder.take()),
                Some((Kind::Directory, _)) => {}
                Some((Kind::Digest, _)) => break,
                Some((Kind::Header, body)) => {
                    let mut header =
                        Header::decode(body).map_err(|_| BackupError::Damaged("invalid header"))?;
                    header.directory_rows = 0;
                    encoder.push(Kind::Header, &header.encode_to_vec());
                }
                Some((kind, body)) => encoder.push(kind, &body),
            }
        }
        Ok(self.encoder.take().map(Encoder::finish).unwrap_or_default())
    }
}
