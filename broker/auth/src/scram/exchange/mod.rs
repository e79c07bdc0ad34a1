//! The server's side of one SCRAM exchange.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mainstem_core::auth::ScramError;
use subtle::ConstantTimeEq as _;

use super::Verifier;

/// Maximum size of a client's SCRAM message, which is held in memory before authentication. Ample for any client.
const MAX_MESSAGE_BYTES: usize = 4_096;

/// The client's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFirst {
    pub user: String,
    /// The GS2 header: channel binding flag and authorization identity.
    header: String,
    nonce: String,
    /// The message without the GS2 header (`client-first-message-bare`).
    bare: String,
}

/// An exchange that waits for the client's proof.
#[derive(Clone, Debug)]
pub struct Exchange {
    header: String,
    nonce: String,
    /// The client's and server's first messages, which the proof covers.
    transcript: String,
}

impl ClientFirst {
    /// Parses the client's first message.
    ///
    /// # Errors
    /// The message is malformed, or requests an unsupported feature.
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        let text = text_of(message)?;
        let mut parts = text.splitn(3, ',');
        let (Some(binding), Some(authzid), Some(bare)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(ScramError::Malformed("missing GS2 header"));
        };
        match binding {
            "n" | "y" => {}
            _ if binding.starts_with("p=") => return Err(ScramError::Unsupported("channel binding")),
            _ => return Err(ScramError::Malformed("missing channel binding flag")),
        }
        if bare.starts_with("m=") {
            return Err(ScramError::Unsupported("a mandatory extension"));
        }
        let mut fields = bare.split(',');
        let name = fields.next().and_then(|field| field.strip_prefix("n="));
        let name = name.ok_or(ScramError::Malformed("no user name"))?;
        if !authzid.is_empty() && authzid.strip_prefix("a=") != Some(name) {
            return Err(ScramError::Unsupported(
                "an authorization identity other than the user name",
            ));
        }
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        let nonce =
            nonce.filter(|nonce| !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic()));
        Ok(Self {
            user: unescape_name(name)?,
            header: format!("{binding},{authzid},"),
            nonce: nonce.ok_or(ScramError::Malformed("no nonce"))?.to_owned(),
            bare: bare.to_owned(),
        })
    }
}

impl Exchange {
    /// Builds the server's challenge to the client's first message. `nonce` must be random, printable and free of commas.
    pub fn begin(client_first: ClientFirst, nonce: &str, salt: &[u8], iterations: u32) -> (Self, String) {
        let nonce = client_first.nonce + nonce;
        let challenge = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let exchange = Self {
            header: client_first.header,
            nonce,
            transcript: format!("{},{challenge}", client_first.bare),
        };
        (exchange, challenge)
    }

    /// Verifies the client's proof, and returns the server's final message.
    ///
    /// # Errors
    /// The proof is wrong or malformed.
    pub fn finish(&self, message: &[u8], verifier: &Verifier) -> Result<String, ScramError> {
        let text = text_of(message)?;
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(ScramError::Malformed("no proof"))?;
        let mut fields = without_proof.split(',');
        let binding = fields.next().and_then(|field| field.strip_prefix("c="));
        if binding != Some(&STANDARD.encode(&self.header)) {
            return Err(ScramError::Malformed("GS2 header mismatch"));
        }
        // librdkafka before 2.6.1 repeats its half of the nonce. Accepting a prefix is safe, because the proof covers it.
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        if !nonce.is_some_and(|nonce| nonce.ends_with(&self.nonce)) {
            return Err(ScramError::Malformed("nonce mismatch"));
        }
        let proof = STANDARD.decode(proof);
        let proof = proof.map_err(|_| ScramError::Malformed("proof is not valid base64"))?;
        let Verifier {
            mechanism,
            stored_key,
            server_key,
            ..
        } = verifier;
        let auth_message = format!("{},{without_proof}", self.transcript);
        let signature = mechanism.hmac(stored_key, auth_message.as_bytes());
        if proof.len() != signature.len() {
            return Err(ScramError::Malformed("invalid proof length"));
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        if bool::from(mechanism.hash(&client_key).ct_eq(stored_key)) {
            Ok(format!(
                "v={}",
                STANDARD.encode(mechanism.hmac(server_key, auth_message.as_bytes()))
            ))
        } else {
            Err(ScramError::WrongProof)
        }
    }
}

fn text_of(message: &[u8]) -> Result<&str, ScramError> {
    if message.len() > MAX_MESSAGE_BYTES {
        return Err(ScramError::Malformed("too long"));
    }
    std::str::from_utf8(message).map_err(|_| ScramError::Malformed("not UTF-8"))
}

/// Decodes a SCRAM user name, in which `,` and `=` are escaped as `=2C` and `=3D`.
fn unescape_name(name: &str) -> Result<String, ScramError> {
    let mut parts = name.split('=');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (c, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return Err(ScramError::Malformed("unescaped = in user name")),
        };
        decoded.push(c);
        decoded.push_str(rest);
    }
    Ok(decoded)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
