//! Signing a nonce with an nkey seed, as a client does for `CONNECT {"nkey":..,"sig":..}`.

use anyhow::{Context, Result, anyhow, ensure};
use aws_lc_rs::signature::Ed25519KeyPair;
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};

/// Length of a decoded seed: a 2-byte prefix, the 32-byte Ed25519 seed, and a CRC-16.
const SEED_LENGTH: usize = 36;

/// Signs `nonce` with `seed` (`SU...`), and returns the signature in unpadded base64url.
///
/// # Errors
/// The seed is invalid.
pub fn sign(seed: &str, nonce: &str) -> Result<String> {
    let raw = BASE32_NOPAD
        .decode(seed.as_bytes())
        .context("an nkey seed is base32")?;
    ensure!(
        raw.len() == SEED_LENGTH,
        "an nkey seed has {SEED_LENGTH} bytes, not {}",
        raw.len()
    );
    let pair = Ed25519KeyPair::from_seed_unchecked(&raw[2..SEED_LENGTH - 2])
        .map_err(|error| anyhow!("not an Ed25519 seed: {error}"))?;
    Ok(BASE64URL_NOPAD.encode(pair.sign(nonce.as_bytes()).as_ref()))
}
