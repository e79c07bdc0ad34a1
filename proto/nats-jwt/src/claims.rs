//! The envelope of all JWTs: header, standard claims and signature.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::HEXUPPER;
use nkeys::KeyPair;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha512_256};

use crate::{Error, KeyKind, MAX_JWT_BYTES, UNLIMITED, is_default, quoted};

const ALGORITHM: &str = "ed25519-nkey";
/// The algorithm name in version 1 JWTs, whose signature covers only the payload.
const V1_ALGORITHM: &str = "ed25519";
const VERSION: u64 = 2;

/// The JWT types that cannot be decoded as [`Generic`].
const KNOWN_TYPES: [&str; 6] = [
    "operator",
    "account",
    "user",
    "activation",
    "authorization_request",
    "authorization_response",
];

/// The claims of a JWT. Times are Unix seconds, and 0 if absent.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Claims<T> {
    #[serde(rename = "iss")]
    pub issuer: String,
    #[serde(rename = "sub")]
    pub subject: String,
    #[serde(rename = "aud", skip_serializing_if = "is_default")]
    pub audience: String,
    #[serde(rename = "jti")]
    pub id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(rename = "iat")]
    pub issued_at: i64,
    #[serde(rename = "exp", skip_serializing_if = "is_default")]
    pub expires: i64,
    #[serde(rename = "nbf", skip_serializing_if = "is_default")]
    pub not_before: i64,
    pub nats: T,
}

/// The `nats` section of one type of JWT, without its `type` and `version`.
pub trait Body: Serialize + DeserializeOwned + Default {
    const TYPE: &'static str;
    /// The kinds of keys that may sign this type of JWT. An empty list allows any kind.
    const ISSUERS: &'static [KeyKind];

    /// # Errors
    /// The claims are invalid, regardless of the current time.
    fn validate(_claims: &Claims<Self>) -> Result<(), String> {
        Ok(())
    }
}

/// A JWT of no known type, such as a request to delete accounts.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Generic(pub Map<String, Value>);

impl Body for Generic {
    const TYPE: &'static str = "generic";
    const ISSUERS: &'static [KeyKind] = &[];
}

impl<T> Claims<T> {
    /// # Errors
    /// The claims have expired, or are not valid yet.
    pub fn check_time(&self, now: i64) -> Result<(), Error> {
        if self.expires > 0 && self.expires <= now {
            Err(Error::Expired)
        } else if self.not_before > now {
            Err(Error::NotYetValid)
        } else {
            Ok(())
        }
    }
}

impl<T: Body> Claims<T> {
    pub fn new(subject: &str, issued_at: i64, nats: T) -> Self {
        Self {
            subject: subject.to_owned(),
            issued_at,
            nats,
            ..Self::default()
        }
    }

    /// Signs the claims in version 2, with `signer` as their issuer. An empty `id` becomes a digest of the claims.
    ///
    /// # Errors
    /// The key has no seed, or the JWT would be too large.
    pub fn encode(&self, signer: &KeyPair) -> Result<String, Error> {
        let mut payload = serde_json::to_value(self).map_err(malformed)?;
        let nats = payload["nats"].as_object_mut();
        let nats = nats.ok_or_else(|| malformed("nats is not an object"))?;
        nats.insert("type".to_owned(), T::TYPE.into());
        nats.insert("version".to_owned(), VERSION.into());
        payload["iss"] = signer.public_key().into();
        if self.id.is_empty() {
            payload["jti"] = HEXUPPER.encode(&Sha512_256::digest(payload.to_string())).into();
        }
        let header = format!(r#"{{"typ":"JWT","alg":"{ALGORITHM}"}}"#);
        let signed = [header, payload.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = signed.join(".");
        let signature = signer.sign(signed.as_bytes()).map_err(|_| Error::Signature)?;
        let jwt = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));
        Some(jwt)
            .filter(|jwt| jwt.len() <= MAX_JWT_BYTES)
            .ok_or(Error::TooLarge)
    }
}

/// Decodes a JWT, and verifies that its issuer signed it. Checks neither the time nor whether the issuer is trusted.
///
/// # Errors
/// The JWT is malformed, forged, invalid or of another type.
pub fn decode<T: Body>(jwt: &str) -> Result<Claims<T>, Error> {
    if jwt.len() > MAX_JWT_BYTES {
        return Err(Error::TooLarge);
    }
    let [header, payload, signature] = jwt.splitn(4, '.').collect::<Vec<_>>()[..] else {
        return Err(malformed("expected 3 chunks"));
    };
    let signed = if is_v1_header(&object(header)?)? {
        payload
    } else {
        &jwt[..header.len() + 1 + payload.len()]
    };
    let signature = bytes(signature)?;
    let mut payload = object(payload)?;
    let issuer = text(&payload, "iss");
    KeyPair::from_public_key(issuer)
        .and_then(|key| key.verify(signed.as_bytes(), &signature))
        .map_err(|_| Error::Signature)?;
    normalize::<T>(&mut payload)?;
    let claims: Claims<T> = serde_json::from_value(payload.into()).map_err(malformed)?;
    if !T::ISSUERS.is_empty() && !T::ISSUERS.iter().any(|kind| kind.matches(&claims.issuer)) {
        return Err(Error::WrongIssuer);
    }
    T::validate(&claims).map_err(Error::Invalid)?;
    Ok(claims)
}

fn is_v1_header(header: &Map<String, Value>) -> Result<bool, Error> {
    let kind = text(header, "typ");
    if !kind.eq_ignore_ascii_case("JWT") {
        return Err(malformed(format_args!("not supported type {}", quoted(kind))));
    }
    match text(header, "alg").to_ascii_lowercase().as_str() {
        ALGORITHM => Ok(false),
        V1_ALGORITHM => Ok(true),
        other => Err(malformed(format_args!("unexpected {} algorithm", quoted(other)))),
    }
}

/// Checks and removes the type and the version, and converts version 1 to version 2.
fn normalize<T: Body>(payload: &mut Map<String, Value>) -> Result<(), Error> {
    payload.retain(|_, value| remove_nulls(value));
    let mut nats = match payload.remove("nats") {
        Some(Value::Object(nats)) => nats,
        Some(_) => return Err(malformed("nats is not an object")),
        None => Map::new(),
    };
    if !text(payload, "type").is_empty() {
        upgrade(payload, &mut nats);
    }
    let kind = text(&nats, "type");
    let is_generic = !KNOWN_TYPES.contains(&kind);
    if kind != T::TYPE && !(is_generic && T::TYPE == Generic::TYPE) {
        return Err(Error::WrongType(T::TYPE));
    }
    match nats.get("version").and_then(Value::as_u64) {
        Some(VERSION) => {}
        Some(version) if version > VERSION => return Err(malformed("JWT was generated by a newer version")),
        _ if is_generic => {}
        _ => return Err(malformed("unsupported version")),
    }
    nats.retain(|key, _| key != "type" && key != "version");
    payload.insert("nats".to_owned(), nats.into());
    Ok(())
}

fn upgrade(payload: &mut Map<String, Value>, nats: &mut Map<String, Value>) {
    match text(payload, "type") {
        "activation" => {
            let kind = nats.remove("type");
            nats.extend(kind.map(|kind| ("kind".to_owned(), kind)));
        }
        "user" => {
            for limit in ["subs", "data", "payload"] {
                nats.entry(limit).or_insert(json!(UNLIMITED));
            }
        }
        _ => {}
    }
    for key in ["type", "tags", "issuer_account"] {
        nats.extend(payload.remove_entry(key));
    }
    nats.insert("version".to_owned(), VERSION.into());
}

/// Removes `null` fields, which issuers write for absent values. Returns false if `value` itself is `null`. The parser's depth
/// limit bounds the recursion.
fn remove_nulls(value: &mut Value) -> bool {
    match value {
        Value::Object(fields) => fields.retain(|_, value| remove_nulls(value)),
        Value::Array(items) => {
            for item in items {
                remove_nulls(item);
            }
        }
        _ => {}
    }
    !value.is_null()
}

fn text<'a>(fields: &'a Map<String, Value>, key: &str) -> &'a str {
    fields.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn bytes(chunk: &str) -> Result<Vec<u8>, Error> {
    URL_SAFE_NO_PAD
        .decode(chunk)
        .map_err(|_| malformed("illegal base64 data"))
}

fn object(chunk: &str) -> Result<Map<String, Value>, Error> {
    match mainstem_text::json::from_slice(&bytes(chunk)?) {
        Ok(Value::Object(fields)) => Ok(fields),
        _ => Err(malformed("a chunk is not a JSON object")),
    }
}

/// Builds the error for a malformed JWT. Sanitizes `reason`, which may quote a value of any size, with control characters.
fn malformed(reason: impl std::fmt::Display) -> Error {
    const MAX_CHARS: usize = 256;
    let reason = reason.to_string();
    let printable = reason.chars().filter(|character| !character.is_control());
    Error::Malformed(printable.take(MAX_CHARS).collect())
}
