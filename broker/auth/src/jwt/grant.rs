//! A JWT grant: the claims of a user JWT that are kept after login. It omits the signature, so the JWT cannot be rebuilt.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nats_jwt::Permissions;
use serde::{Deserialize, Serialize};

/// The prefix that identifies an encoded JWT grant.
const PREFIX: &str = "$jwt?";

/// The size limit of an encoded grant, which is stored with bindings and MQTT wills, and sent in headers and queue group names.
const MAX_ENCODED_BYTES: usize = 32 << 10;

const JWT_QUALIFIER: &str = "jwt:";
const CALLOUT_QUALIFIER: &str = "callout:";

/// A JWT user's identity and permissions. Unknown fields are rejected: they could be restrictions that this
/// release cannot enforce.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JwtGrant {
    /// The qualified user name: `jwt:KEY` or `callout:NAME`.
    pub(crate) user: String,
    pub(crate) account: String,
    /// Who issued the user JWT, and when. Absent outside operator mode, where no account JWT can revoke the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) issue: Option<Issue>,
    #[serde(default, skip_serializing_if = "Permissions::is_empty")]
    pub(super) permissions: Permissions,
    /// The user's own payload limit, which also applies to its MQTT wills and forwarded requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) max_payload_bytes: Option<u32>,
    #[serde(skip)]
    pub(super) encoded: Arc<str>,
}

/// A user JWT's public key, signer and issue time, which are checked against the account's signing keys and revocations.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Issue {
    pub(super) key: String,
    pub(super) signer: String,
    pub(super) at: i64,
    /// The user's name and tags for permission templates. Present only if a scoped signing key issued the JWT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) template_values: Option<Labels>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Labels {
    pub(super) name: String,
    pub(super) tags: Vec<String>,
}

/// Builds a qualified user name: `callout:NAME` if an auth callout admitted the user, and otherwise `jwt:KEY`.
pub(super) fn qualify(key: &str, callout_name: Option<&str>) -> String {
    match callout_name {
        Some(name) => format!("{CALLOUT_QUALIFIER}{name}"),
        None => format!("{JWT_QUALIFIER}{key}"),
    }
}

impl JwtGrant {
    /// Serializes the grant into its `encoded` field. Fails if the result exceeds the size limit.
    pub(super) fn encode(mut self) -> Result<Self, String> {
        let json = serde_json::to_vec(&self).map_err(|error| error.to_string())?;
        self.encoded = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json)).into();
        if self.encoded.len() > MAX_ENCODED_BYTES {
            return Err(format!(
                "its name and permissions exceed {MAX_ENCODED_BYTES} bytes when encoded"
            ));
        }
        Ok(self)
    }

    pub(crate) fn decode(owner: &str) -> Option<Self> {
        let json = URL_SAFE_NO_PAD.decode(owner.strip_prefix(PREFIX)?).ok()?;
        Some(Self {
            encoded: owner.into(),
            ..serde_json::from_slice(&json).ok()?
        })
    }

    pub(super) fn is_from_callout(&self) -> bool {
        self.user.starts_with(CALLOUT_QUALIFIER)
    }
}
