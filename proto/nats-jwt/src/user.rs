//! User JWTs: permissions, limits, and where and when a user may connect.

use std::net::IpAddr;

use serde::{Deserialize, Deserializer, Serialize};

use crate::{Body, Claims, KeyKind, ensure, is_default, quoted, subject};

const DAY_SECONDS: u32 = 24 * 60 * 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct User {
    /// The public key of the user's account, if one of the account's signing keys issued the JWT.
    #[serde(skip_serializing_if = "is_default")]
    pub issuer_account: String,
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    #[serde(flatten)]
    pub rules: UserRules,
}

/// The permissions and limits in a user's JWT, or in the template of a scoped signing key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct UserRules {
    #[serde(flatten)]
    pub permissions: Permissions,
    /// The networks from which the user may connect, in CIDR notation.
    #[serde(
        rename = "src",
        deserialize_with = "list_or_text",
        skip_serializing_if = "is_default"
    )]
    pub networks: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub times: Vec<TimeRange>,
    /// The IANA time zone of `times`. Empty means the server's.
    #[serde(skip_serializing_if = "is_default")]
    pub times_location: String,
    /// Maximum subscriptions. If absent, the limit is 0 in a user's JWT and unlimited in a template.
    #[serde(rename = "subs", skip_serializing_if = "is_default")]
    pub subscriptions: Option<i64>,
    /// Maximum payload in bytes. If absent, the limit is 0 in a user's JWT and unlimited in a template.
    #[serde(skip_serializing_if = "is_default")]
    pub payload: Option<i64>,
    /// The user's data limit, which no server enforces.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Option<i64>,
    /// The JWT alone is enough to log in.
    #[serde(skip_serializing_if = "is_default")]
    pub bearer_token: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_required: bool,
    /// The connection types that the user may use. An empty list allows all types.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_connection_types: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Permissions {
    #[serde(rename = "pub", skip_serializing_if = "is_default")]
    pub publish: Permission,
    #[serde(rename = "sub", skip_serializing_if = "is_default")]
    pub subscribe: Permission,
    #[serde(rename = "resp", skip_serializing_if = "is_default")]
    pub responses: Option<Responses>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Permission {
    /// The allowed subjects. An empty list allows all subjects.
    #[serde(skip_serializing_if = "is_default")]
    pub allow: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub deny: Vec<String>,
}

/// Lets a user respond to requests. 0 stands for the server's default, and a negative number for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Responses {
    pub max: i64,
    #[serde(rename = "ttl")]
    pub ttl_ns: i64,
}

/// Times of day, as `HH:MM:SS`. The range may cross midnight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct TimeRange {
    pub start: String,
    pub end: String,
}

impl Body for User {
    const TYPE: &'static str = "user";
    const ISSUERS: &'static [KeyKind] = &[KeyKind::Account];

    fn validate(claims: &Claims<Self>) -> Result<(), String> {
        KeyKind::User.check(&claims.subject)?;
        KeyKind::Account.check(claims.account())?;
        let rules = &claims.nats.rules;
        for network in &rules.networks {
            parse_network(network)
                .ok_or_else(|| format!("invalid cidr {} in user src limits", quoted(network)))?;
        }
        for time in rules.times.iter().flat_map(|range| [&range.start, &range.end]) {
            parse_time(time).ok_or_else(|| format!("invalid time {} in time range", quoted(time)))?;
        }
        rules.permissions.validate()
    }
}

impl Claims<User> {
    /// The public key of the account that the user claims to belong to.
    pub fn account(&self) -> &str {
        match self.nats.issuer_account.as_str() {
            "" => &self.issuer,
            account => account,
        }
    }
}

impl UserRules {
    /// Whether no permission or limit is set, which is required of users issued by a scoped signing key.
    pub fn is_empty(&self) -> bool {
        let set = |limit: Option<i64>| limit.filter(|limit| *limit != 0);
        is_default(&Self {
            subscriptions: set(self.subscriptions),
            payload: set(self.payload),
            data: set(self.data),
            ..self.clone()
        })
    }

    pub fn allows_connection_type(&self, connection_type: &str) -> bool {
        let allowed = &self.allowed_connection_types;
        allowed.is_empty()
            || allowed
                .iter()
                .any(|kind| kind.eq_ignore_ascii_case(connection_type))
    }

    /// Whether the user may connect from `address`. An unknown address is allowed only if no networks are listed.
    pub fn allows_address(&self, address: Option<IpAddr>) -> bool {
        let contains = |network: &String| {
            let (network, prefix) = parse_network(network)?;
            let (differing, width) = match (network, address?.to_canonical()) {
                (IpAddr::V4(one), IpAddr::V4(other)) => (u128::from(one.to_bits() ^ other.to_bits()), 32),
                (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits(), 128),
                _ => return None,
            };
            Some(differing.checked_shr(width - prefix).unwrap_or(0) == 0)
        };
        self.networks.is_empty()
            || self
                .networks
                .iter()
                .any(|network| contains(network) == Some(true))
    }

    /// Seconds until the last allowed time range that contains `second_of_day` ends, or `None` if no range contains it.
    pub fn seconds_left(&self, second_of_day: u32) -> Option<u32> {
        let left = |range: &TimeRange| {
            let start = parse_time(&range.start)?;
            let since_start = |second: u32| (second % DAY_SECONDS + DAY_SECONDS - start) % DAY_SECONDS;
            since_start(parse_time(&range.end)?).checked_sub(since_start(second_of_day))
        };
        self.times.iter().filter_map(left).filter(|left| *left > 0).max()
    }
}

impl Permissions {
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        for rule in self.publish.allow.iter().chain(&self.publish.deny) {
            subject::check(rule)?;
        }
        for rule in self.subscribe.allow.iter().chain(&self.subscribe.deny) {
            ensure(is_valid_rule(rule), || {
                format!("invalid subject {}", quoted(rule))
            })?;
        }
        Ok(())
    }
}

/// Whether the text is a subject, with an optional queue group after a space.
pub(crate) fn is_valid_rule(rule: &str) -> bool {
    rule.splitn(2, ' ').all(subject::is_valid)
}

fn parse_network(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix) = text.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let prefix: u32 = prefix.parse().ok()?;
    (prefix <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, prefix))
}

fn parse_time(text: &str) -> Option<u32> {
    let mut parts = text.split(':');
    let mut next = |bound: u32| parts.next()?.parse::<u32>().ok().filter(|part| *part < bound);
    let second = next(24)? * 3600 + next(60)? * 60 + next(60)?;
    parts.next().is_none().then_some(second)
}

/// Deserializes the networks from a list or, as in version 1 JWTs, from a comma-separated string.
fn list_or_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Networks {
        List(Vec<String>),
        Text(String),
    }
    Ok(match Networks::deserialize(deserializer)? {
        Networks::List(list) => list,
        Networks::Text(text) => {
            let parts = text.split(',').map(str::trim);
            parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
        }
    })
}
