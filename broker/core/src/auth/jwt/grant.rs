//! What remains of a user JWT after the login. It has no signature, so the JWT cannot be restored from it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nats_jwt::Permissions;
use serde::{Deserialize, Serialize};

/// Starts an encoded grant.
const PREFIX: &str = "$jwt?";

/// Grants are stored with bindings and wills, and travel in headers and as names of queue groups.
const MAX_ENCODED_BYTES: usize = 32 << 10;

const JWT_QUALIFIER: &str = "jwt:";
const CALLOUT_QUALIFIER: &str = "callout:";

/// An unknown field could be a restriction that this release cannot enforce.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(in crate::auth) struct JwtGrant {
    /// `jwt:KEY` or `callout:NAME`.
    pub(in crate::auth) user: String,
    pub(in crate::auth) account: String,
    /// Absent outside operator mode, where no account JWT can revoke the grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) issue: Option<Issue>,
    #[serde(default, skip_serializing_if = "Permissions::is_empty")]
    pub(super) permissions: Permissions,
    /// The user's own limit, which also holds for wills and forwarded requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) max_payload_bytes: Option<u32>,
    #[serde(skip)]
    pub(super) encoded: String,
}

/// What the account's current JWT is checked against.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Issue {
    pub(super) key: String,
    pub(super) signer: String,
    pub(super) at: i64,
    /// Present if the signer was scoped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) template_values: Option<Labels>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Labels {
    pub(super) name: String,
    pub(super) tags: Vec<String>,
}

/// The name of a JWT's user, or of the one whom a callout admitted under `callout_name`.
pub(super) fn qualify(key: &str, callout_name: Option<&str>) -> String {
    match callout_name {
        Some(name) => format!("{CALLOUT_QUALIFIER}{name}"),
        None => format!("{JWT_QUALIFIER}{key}"),
    }
}

impl JwtGrant {
    /// Fills in `encoded`.
    pub(super) fn encode(mut self) -> Result<Self, String> {
        let json = serde_json::to_vec(&self).map_err(|error| error.to_string())?;
        self.encoded = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(json));
        if self.encoded.len() > MAX_ENCODED_BYTES {
            return Err(format!(
                "its name and permissions exceed {MAX_ENCODED_BYTES} bytes when encoded"
            ));
        }
        Ok(self)
    }

    pub(in crate::auth) fn decode(owner: &str) -> Option<Self> {
        let json = URL_SAFE_NO_PAD.decode(owner.strip_prefix(PREFIX)?).ok()?;
        Some(Self {
            encoded: owner.to_owned(),
            ..serde_json::from_slice(&json).ok()?
        })
    }

    pub(super) fn is_from_callout(&self) -> bool {
        self.user.starts_with(CALLOUT_QUALIFIER)
    }
}
