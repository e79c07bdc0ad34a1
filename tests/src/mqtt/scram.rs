//! Client side of SCRAM-SHA-256 (RFC 5802) for MQTT 5 enhanced authentication.

use std::num::NonZeroU32;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{digest, hmac, pbkdf2};
use data_encoding::BASE64;

use super::{Login, Packet, Wire, frame, id};
use crate::mqtt::Properties;

pub const METHOD: &str = "SCRAM-SHA-256";
const GS2_HEADER: &str = "n,,";
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";

/// AUTH reason code "Continue authentication".
pub const CONTINUE: u8 = 0x18;
/// AUTH reason code "Re-authenticate".
pub const REAUTHENTICATE: u8 = 0x19;

/// Credentials of a SCRAM client.
#[derive(Clone, Debug)]
pub struct Scram {
    user: String,
    password: String,
}

impl Scram {
    #[must_use]
    pub fn new(user: &str, password: &str) -> Self {
        Self {
            user: user.to_owned(),
            password: password.to_owned(),
        }
    }

    /// Returns the client-first message, for CONNECT or AUTH.
    #[must_use]
    pub fn client_first(&self) -> String {
        format!("{GS2_HEADER}n={},r={CLIENT_NONCE}", self.user)
    }

    /// Computes the client-final message for a challenge, and the server-final message to expect in return.
    ///
    /// # Errors
    /// The challenge is malformed.
    pub fn prove(&self, challenge: &str) -> Result<(String, String)> {
        let fields: Vec<&str> = challenge.splitn(3, ',').collect();
        let field = |index: usize, key: &str| fields.get(index).and_then(|field| field.strip_prefix(key));
        let nonce = field(0, "r=").context("no nonce")?;
        ensure!(
            nonce.len() > CLIENT_NONCE.len() && nonce.starts_with(CLIENT_NONCE),
            "{challenge}"
        );
        let salt = BASE64.decode(field(1, "s=").context("no salt")?.as_bytes())?;
        let rounds: NonZeroU32 = field(2, "i=").context("no number of rounds")?.parse()?;
        let mut salted = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            rounds,
            &salt,
            self.password.as_bytes(),
            &mut salted,
        );
        let mac = |key: &[u8], text: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
        let client_key = mac(&salted, b"Client Key");
        let stored_key = digest::digest(&digest::SHA256, client_key.as_ref());
        let without_proof = format!("c={},r={nonce}", BASE64.encode(GS2_HEADER.as_bytes()));
        let auth_message = format!("n={},r={CLIENT_NONCE},{challenge},{without_proof}", self.user);
        let signature = mac(stored_key.as_ref(), auth_message.as_bytes());
        let pairs = client_key.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = pairs.map(|(a, b)| a ^ b).collect();
        let server = mac(mac(&salted, b"Server Key").as_ref(), auth_message.as_bytes());
        Ok((
            format!("{without_proof},p={}", BASE64.encode(&proof)),
            format!("v={}", BASE64.encode(server.as_ref())),
        ))
    }

    /// Builds a CONNECT that carries the client-first message.
    #[must_use]
    pub fn login(&self, client_id: &str) -> Login {
        let login = Login::v5(client_id).with(id::AUTH_METHOD, METHOD);
        login.with(id::AUTH_DATA, self.client_first().as_str())
    }

    /// Reads the next challenge and sends the proof. Returns the expected server-final message.
    ///
    /// # Errors
    /// No challenge arrives.
    pub async fn respond(&self, wire: &mut Wire) -> Result<String> {
        let (proof, server_final) = self.prove(&read_challenge(wire).await?)?;
        wire.send(encode_auth(CONTINUE, METHOD, &proof)).await?;
        Ok(server_final)
    }
}

/// Encodes an AUTH packet, omitting Authentication Data if `data` is empty.
#[must_use]
pub fn encode_auth(code: u8, method: &str, data: &str) -> Vec<u8> {
    let mut properties = Properties::default().with(id::AUTH_METHOD, method);
    if !data.is_empty() {
        properties = properties.with(id::AUTH_DATA, data);
    }
    frame(0xF0, &[&[code][..], &properties.encode()].concat())
}

/// Reads the next packet and returns its SCRAM challenge.
///
/// # Errors
/// The packet is not an AUTH that continues this method.
pub async fn read_challenge(wire: &mut Wire) -> Result<String> {
    let packet = wire.packet().await?;
    let Packet::Auth {
        code: CONTINUE,
        properties,
    } = &packet
    else {
        anyhow::bail!("no challenge, but {packet:?}");
    };
    ensure!(
        properties.bytes(id::AUTH_METHOD) == Some(METHOD.as_bytes()),
        "{packet:?}"
    );
    let data = properties.bytes(id::AUTH_DATA).unwrap_or_default();
    Ok(String::from_utf8(data.to_vec())?)
}
