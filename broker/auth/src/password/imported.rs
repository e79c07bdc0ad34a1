//! Password hashes written by other software. mosquitto's and RabbitMQ's are verified. The rest are only recognized, so that
//! none is mistaken for a plaintext password.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pbkdf2::pbkdf2_hmac_array;
use sha2::{Digest as _, Sha256, Sha512};
use subtle::ConstantTimeEq as _;

use super::BadHash;
use crate::scram::MAX_ITERATIONS;

const MAX_SALT_BYTES: usize = 64;
const RABBITMQ_SALT_BYTES: usize = 4;
/// Minimum digest length for text to count as a hash: 128 bits in base64.
const MIN_DIGEST_CHARS: usize = 22;

/// Prefixes of unsupported hash formats: crypt(3), htpasswd, PHC strings, phpass, mosquitto-go-auth, Django and Werkzeug.
const UNSUPPORTED_PREFIXES: &[&str] = &[
    "$1$",
    "$2$",
    "$5$",
    "$y$",
    "$gy$",
    "$apr1$",
    "$md5$",
    "$sha1$",
    "$argon2",
    "$scrypt$",
    "$pbkdf2",
    "$P$",
    "PBKDF2$",
    "pbkdf2_sha",
    "argon2$",
    "bcrypt$$",
    "bcrypt_sha256$",
    "pbkdf2:sha",
    "scrypt:32768:",
];
/// The leading letters of a `{SCHEME}` prefix, as in LDAP, Dovecot and Spring.
const UNSUPPORTED_SCHEMES: &[&str] = &[
    "SHA", "SSHA", "MD", "SMD", "CRYPT", "BLF", "BCRYPT", "SCRYPT", "PBKDF", "ARGON", "SCRAM",
];

#[derive(Clone, Copy)]
enum Algorithm {
    MosquittoSha512,
    MosquittoPbkdf2 { iterations: u32 },
    RabbitSha256,
    RabbitSha512,
}

pub(super) struct ImportedHash {
    algorithm: Algorithm,
    salt: Vec<u8>,
    digest: Vec<u8>,
}

impl ImportedHash {
    pub(super) fn iterations(&self) -> u32 {
        match self.algorithm {
            Algorithm::MosquittoPbkdf2 { iterations } => iterations,
            _ => 1,
        }
    }

    /// Returns `Ok(None)` for text that does not look like another program's hash.
    pub(super) fn parse(stored: &str) -> Result<Option<Self>, BadHash> {
        let fields: Vec<&str> = stored.splitn(6, '$').collect();
        let hash = match fields[..] {
            ["", "6" | "7", _, ..] => Self::mosquitto(&fields[1..]).ok_or(BadHash::Mosquitto),
            ["RABBITMQ-SHA-256", hash] => Self::rabbitmq(Algorithm::RabbitSha256, 32, hash),
            ["RABBITMQ-SHA-512", hash] => Self::rabbitmq(Algorithm::RabbitSha512, 64, hash),
            ["RABBITMQ-MD5", _, ..] => Err(BadHash::RabbitMd5),
            [scheme, _, ..] if scheme.starts_with("RABBITMQ-") => Err(BadHash::Rabbit),
            _ if is_unsupported(stored) => Err(BadHash::Unsupported),
            _ => return Ok(None),
        };
        hash.map(Some)
    }

    /// crypt(3) also uses `$6$` and `$7$`. Its digests have no padding, so they never decode to 64 bytes here.
    fn mosquitto(fields: &[&str]) -> Option<Self> {
        let (algorithm, salt, digest) = match *fields {
            ["6", salt, digest] => (Algorithm::MosquittoSha512, salt, digest),
            ["7", count, salt, digest] => {
                let iterations = count
                    .parse::<u32>()
                    .ok()
                    .filter(|count| (1..=MAX_ITERATIONS).contains(count))?;
                (Algorithm::MosquittoPbkdf2 { iterations }, salt, digest)
            }
            _ => return None,
        };
        let salt = STANDARD.decode(salt).ok()?;
        let digest = STANDARD.decode(digest).ok()?;
        let is_valid = (1..=MAX_SALT_BYTES).contains(&salt.len()) && digest.len() == 64;
        is_valid.then_some(Self {
            algorithm,
            salt,
            digest,
        })
    }

    fn rabbitmq(algorithm: Algorithm, digest_bytes: usize, hash: &str) -> Result<Self, BadHash> {
        match STANDARD.decode(hash) {
            Ok(mut salt) if salt.len() == RABBITMQ_SALT_BYTES + digest_bytes => {
                let digest = salt.split_off(RABBITMQ_SALT_BYTES);
                Ok(Self {
                    algorithm,
                    salt,
                    digest,
                })
            }
            _ => Err(BadHash::Rabbit),
        }
    }

    pub(super) fn verify(&self, password: &str) -> bool {
        let salt = self.salt.as_slice();
        let password = password.as_bytes();
        let digest: Vec<u8> = match self.algorithm {
            Algorithm::MosquittoSha512 => Sha512::digest([password, salt].concat()).to_vec(),
            Algorithm::MosquittoPbkdf2 { iterations } => {
                pbkdf2_hmac_array::<Sha512, 64>(password, salt, iterations).to_vec()
            }
            Algorithm::RabbitSha256 => Sha256::digest([salt, password].concat()).to_vec(),
            Algorithm::RabbitSha512 => Sha512::digest([salt, password].concat()).to_vec(),
        };
        // RabbitMQ never accepts an empty password, so its certificate users can have the hash of one.
        !password.is_empty() && bool::from(digest.ct_eq(&self.digest))
    }
}

fn is_unsupported(stored: &str) -> bool {
    let braced = stored.strip_prefix('{').and_then(|rest| rest.split_once('}'));
    let scheme = braced.and_then(|(scheme, _)| scheme.split(|c: char| !c.is_ascii_alphabetic()).next());
    UNSUPPORTED_PREFIXES
        .iter()
        .any(|prefix| stored.starts_with(prefix))
        || scheme.is_some_and(|scheme| {
            UNSUPPORTED_SCHEMES
                .iter()
                .any(|known| known.eq_ignore_ascii_case(scheme))
        })
        || is_modular_crypt(stored)
}

/// Whether the text has the shape `$id$salt$digest`, whatever the algorithm.
fn is_modular_crypt(stored: &str) -> bool {
    let fields: Vec<&str> = stored.split('$').collect();
    let ["", id, _, .., digest] = fields[..] else {
        return false;
    };
    !id.is_empty()
        && id
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && digest.len() >= MIN_DIGEST_CHARS
        && digest
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+/.=".contains(&byte))
}
