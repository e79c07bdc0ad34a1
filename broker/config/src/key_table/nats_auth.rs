//! Configuration keys of operator mode and of the auth callout.

use std::time::Duration;

use mainstem_core::config::{AuthConfig, CalloutConfig, GLOBAL_ACCOUNT, OperatorConfig, ResolverConfig};

use super::MAX_COUNT;
use super::fields::{FieldValue, at, optional_section};
use super::rules::{DIRECTORY, FILE, WORD};
use crate::kind::{Kind, Rule, Value};
use crate::nkey::{self, Role};
use crate::schema::{Field, Key, Section};

pub static OPERATOR: Section<AuthConfig, OperatorConfig> = Section {
    keys: OPERATOR_KEYS,
    get: |auth| auth.operator.clone(),
    put: |auth, operator| auth.operator = Some(operator),
    fresh: Default::default,
};

pub static CALLOUT: Section<AuthConfig, CalloutConfig> = Section {
    keys: CALLOUT_KEYS,
    get: |auth| auth.callout.clone(),
    put: |auth, callout| auth.callout = Some(callout),
    fresh: || CalloutConfig {
        account: GLOBAL_ACCOUNT.to_owned(),
        timeout: Duration::from_secs(2),
        ..CalloutConfig::default()
    },
};

const JWT: Rule = Rule {
    allowed: "a JWT, or the path of a file with one",
    accepts: FILE.accepts,
};

static OPERATOR_KEYS: &[Key<OperatorConfig>] = &[
    Key::value(
        "jwts",
        Kind::Texts(JWT),
        at!(OperatorConfig, jwts),
        "JWTs of the trusted operators. Required.",
    ),
    Key::value(
        "preload",
        Kind::Texts(JWT),
        at!(OperatorConfig, preload),
        "Account JWTs that are known from the start.",
    ),
    Key::optional(
        "default_sentinel",
        Kind::Secret,
        at!(OperatorConfig, default_sentinel),
        "a JWT is required",
        "Bearer user JWT for connections that present none, usually of an account with an auth callout.",
    ),
    Key::tree(
        "resolver",
        optional_section!(OperatorConfig, resolver, RESOLVER),
        "The full resolver, which stores the account JWTs that `nsc push` sends. If omitted, only preloaded accounts exist.",
    ),
];

static RESOLVER: &[Key<ResolverConfig>] = &[
    Key::optional(
        "dir",
        Kind::Text(DIRECTORY),
        Field {
            get: |resolver: &ResolverConfig| {
                let is_set = !resolver.dir.as_os_str().is_empty();
                if is_set { resolver.dir.load() } else { Value::Unset }
            },
            set: |resolver: &mut ResolverConfig, value| resolver.dir = value.as_text().into(),
        },
        "jwt in data_dir",
        "Directory of the account JWTs; created if missing.",
    ),
    Key::value(
        "allow_delete",
        Kind::Switch,
        at!(ResolverConfig, allow_delete),
        "Accept an operator's requests to delete accounts.",
    ),
    Key::optional(
        "limit",
        Kind::Count {
            min: 1,
            max: MAX_COUNT,
        },
        at!(ResolverConfig, limit),
        "no limit",
        "Maximum stored account JWTs.",
    ),
];

static CALLOUT_KEYS: &[Key<CalloutConfig>] = &[
    Key::value(
        "issuer",
        Kind::Text(Rule {
            allowed: "the public nkey of an account (A and 55 more characters)",
            accepts: |text| nkey::is_public(text, Role::Account),
        }),
        at!(CalloutConfig, issuer),
        "Key that signs the service's responses. Required.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(CalloutConfig, account),
        "Account in which the service receives requests.",
    ),
    Key::value(
        "auth_users",
        Kind::Texts(WORD),
        at!(CalloutConfig, auth_users),
        "Names or nkeys of the users that bypass the callout, such as the service itself. Required.",
    ),
    Key::optional(
        "xkey",
        Kind::Text(Rule {
            allowed: "a public curve key (X and 55 more characters)",
            accepts: |text| nkey::is_public(text, Role::Curve),
        }),
        at!(CalloutConfig, xkey),
        "no encryption",
        "The service's key, to which requests are encrypted.",
    )
    .restricts_access(),
    Key::value(
        "allowed_accounts",
        Kind::Texts(WORD),
        at!(CalloutConfig, allowed_accounts),
        "If not empty, the configured users of all other accounts bypass the callout.",
    ),
    Key::value(
        "timeout",
        Kind::Duration { min: 1, max: 60_000 },
        at!(CalloutConfig, timeout),
        "How long a login waits for the service.",
    ),
];
