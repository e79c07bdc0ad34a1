//! Configuration keys of OpenID Connect issuers.

use std::path::Path;

use mainstem_core::config::{AuthConfig, GLOBAL_ACCOUNT, IssuerConfig, RoleMapping};

use super::HOUR_MS;
use super::fields::{FieldValue, at};
use super::rules::{CONNECTION_TYPE, FILE, TEXT, URL, WORD};
use crate::kind::{Kind, Rule};
use crate::schema::{Key, KeyError, Records};
use crate::secret;

const PROXY_URL: Rule = Rule {
    allowed: "an http URL, without credentials",
    accepts: |text| text.starts_with("http:") && (URL.accepts)(text),
};

pub static ISSUERS: Records<AuthConfig, IssuerDraft> = Records {
    keys: ISSUER,
    get: |auth| {
        let draft = |config: &IssuerConfig| IssuerDraft {
            config: config.clone(),
            client_secret_file: None,
        };
        auth.issuers.iter().map(draft).collect()
    },
    push: push_issuer,
    fresh: Default::default,
};

/// The settings of an OIDC issuer that have been parsed so far.
#[derive(Default)]
pub struct IssuerDraft {
    config: IssuerConfig,
    client_secret_file: Option<String>,
}

static ISSUER: &[Key<IssuerDraft>] = &[
    Key::value(
        "name",
        Kind::Text(Rule {
            allowed: "a name of at most 64 letters, digits, - and _",
            accepts: |text| {
                (1..=64).contains(&text.len())
                    && text
                        .chars()
                        .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
            },
        }),
        at!(IssuerDraft, config.name),
        "Name of the issuer. Its users are named NAME:USER. Required.",
    ),
    Key::value(
        "url",
        Kind::Text(URL),
        at!(IssuerDraft, config.url),
        "The exact value of the iss claim, and the base URL for discovery. Required.",
    ),
    Key::value(
        "audiences",
        Kind::Texts(TEXT),
        at!(IssuerDraft, config.audiences),
        "A token's audience_claim must contain one of these. Required.",
    ),
    Key::value(
        "audience_claim",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.audience_claim),
        "Claim that is matched against audiences. Use client_id for tokens without aud, such as those of Amazon Cognito.",
    ),
    Key::optional(
        "jwks_url",
        Kind::Text(URL),
        at!(IssuerDraft, config.jwks_url),
        "found by discovery",
        "URL of the issuer's JSON Web Key Set.",
    ),
    Key::optional(
        "jwks_file",
        Kind::Text(FILE),
        at!(IssuerDraft, config.jwks_file),
        "the keys are fetched",
        "File with the issuer's JSON Web Key Set. Cannot be combined with jwks_url.",
    )
    .restricts_access(),
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(IssuerDraft, config.ca_file),
        "the system's root certificates",
        "CA certificates in PEM format, for HTTPS requests to the provider.",
    )
    .restricts_access(),
    Key::optional(
        "bearer_token_file",
        Kind::Text(FILE),
        at!(IssuerDraft, config.bearer_token_file),
        "none",
        "File with a bearer token for discovery and the keys, such as a Kubernetes service account token. Read for each request.",
    ),
    Key::optional(
        "proxy_url",
        Kind::Text(PROXY_URL),
        at!(IssuerDraft, config.proxy_url),
        "no proxy",
        "Forward proxy for HTTPS requests to the provider.",
    ),
    Key::optional(
        "proxy_credentials_file",
        Kind::Text(FILE),
        at!(IssuerDraft, config.proxy_credentials_file),
        "none",
        "File with USER:PASSWORD for the proxy. Read at startup and on each reload.",
    ),
    Key::value(
        "user_claim",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.user_claim),
        "Claim with the user's name. Choose one that is unique, and that users cannot change.",
    ),
    Key::value(
        "roles_claim",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.roles_claim),
        "Claim with the user's roles, as an array or a string. Dots select a nested claim, as in realm_access.roles.",
    ),
    Key::optional(
        "roles_separator",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.roles_separator),
        "a space for scope and scp, otherwise none",
        "Separator of the values in a roles claim that is one string, such as a space or a comma.",
    ),
    Key::tree(
        "role_mappings",
        &Records {
            keys: ROLE_MAPPING,
            get: |draft: &IssuerDraft| draft.config.role_mappings.clone(),
            push: push_role_mapping,
            fresh: Default::default,
        },
        "Maps the values of roles_claim to roles, and ignores all other values. If omitted, the values are role names.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(IssuerDraft, config.account),
        "Configured or managed account of all the issuer's users. Cannot be combined with account_claim.",
    ),
    Key::optional(
        "account_claim",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.account_claim),
        "all users are in one account",
        "Claim with the name of the user's account. Requires accounts.",
    )
    .restricts_access(),
    Key::value(
        "accounts",
        Kind::Texts(WORD),
        at!(IssuerDraft, config.accounts),
        "Configured or managed accounts that account_claim may name.",
    ),
    Key::optional(
        "allowed_connection_types",
        Kind::Texts(CONNECTION_TYPE),
        at!(IssuerDraft, config.allowed_connection_types),
        "all",
        "Connection types that the issuer's users may use.",
    )
    .restricts_access(),
    Key::value(
        "clock_skew",
        Kind::Duration { min: 0, max: HOUR_MS },
        at!(IssuerDraft, config.clock_skew),
        "Tolerance for the exp, nbf and iat claims.",
    ),
    Key::optional(
        "client_id",
        Kind::Text(TEXT),
        at!(IssuerDraft, config.client_id),
        "no single sign-on",
        "The console's client ID at the provider. Enables single sign-on.",
    ),
    Key::optional(
        "client_secret",
        Kind::Secret,
        at!(IssuerDraft, config.client_secret),
        "a public client",
        "The console's client secret.",
    ),
    Key::optional(
        "client_secret_file",
        Kind::Text(FILE),
        at!(IssuerDraft, client_secret_file),
        "none",
        "File containing the client secret, such as a mounted secret. Read at startup and on each reload.",
    ),
    Key::value(
        "scopes",
        Kind::Texts(WORD),
        at!(IssuerDraft, config.scopes),
        "Scopes that the console requests. Must include openid.",
    ),
];

static ROLE_MAPPING: &[Key<RoleMapping>] = &[
    Key::value(
        "value",
        Kind::Text(TEXT),
        at!(RoleMapping, value),
        "A value of roles_claim. Required.",
    ),
    Key::value(
        "role",
        Kind::Text(WORD),
        at!(RoleMapping, role),
        "Configured or managed role that the value gives. Required.",
    ),
];

fn push_role_mapping(draft: &mut IssuerDraft, mapping: RoleMapping) -> Result<(), KeyError> {
    for (key, text) in [("value", &mapping.value), ("role", &mapping.role)] {
        if text.is_empty() {
            return Err((key, "missing; every mapping needs a value and a role".to_owned()));
        }
    }
    draft.config.role_mappings.push(mapping);
    Ok(())
}

fn push_issuer(auth: &mut AuthConfig, draft: IssuerDraft) -> Result<(), KeyError> {
    if let Some((key, text)) = draft.first_problem() {
        return Err((key, text.to_owned()));
    }
    let mut issuer = draft.config;
    if auth.issuers.iter().any(|other| other.name == issuer.name) {
        return Err((
            "name",
            format!("{:?} is already defined; names must be unique", issuer.name),
        ));
    }
    if let Some(file) = draft.client_secret_file {
        let secret = secret::read_file(Path::new(&file));
        issuer.client_secret =
            Some(secret.map_err(|reason| ("client_secret_file", format!("{file}: {reason}")))?);
    }
    auth.issuers.push(issuer);
    Ok(())
}

impl IssuerDraft {
    /// Finds a key that is missing, or that contradicts another.
    fn first_problem(&self) -> Option<(&'static str, &'static str)> {
        let issuer = &self.config;
        let has_claim = issuer.account_claim.is_some();
        let has_secret = issuer.client_secret.is_some();
        let has_secret_file = self.client_secret_file.is_some();
        let uses_tls = issuer
            .jwks_url
            .iter()
            .chain([&issuer.url])
            .any(|url| url.starts_with("https:"));
        let problems = [
            (
                issuer.name.is_empty(),
                "name",
                "missing; every issuer needs a name",
            ),
            (issuer.url.is_empty(), "url", "missing; every issuer needs a URL"),
            (
                issuer.audiences.is_empty(),
                "audiences",
                "missing; every issuer needs an audience",
            ),
            (
                issuer.jwks_url.is_some() && issuer.jwks_file.is_some(),
                "jwks_file",
                "cannot be combined with jwks_url",
            ),
            (
                issuer.ca_file.is_some() && !uses_tls,
                "ca_file",
                "requires an https URL",
            ),
            (
                issuer.proxy_url.is_some() && !uses_tls,
                "proxy_url",
                "requires a provider with an https URL",
            ),
            (
                issuer.proxy_credentials_file.is_some() && issuer.proxy_url.is_none(),
                "proxy_credentials_file",
                "requires proxy_url",
            ),
            (
                has_claim && issuer.accounts.is_empty(),
                "account_claim",
                "requires accounts, the names that the claim may have",
            ),
            (
                has_claim && issuer.account != GLOBAL_ACCOUNT,
                "account",
                "cannot be combined with account_claim",
            ),
            (
                !has_claim && !issuer.accounts.is_empty(),
                "accounts",
                "requires account_claim",
            ),
            (
                has_secret && has_secret_file,
                "client_secret_file",
                "cannot be combined with client_secret",
            ),
            (
                (has_secret || has_secret_file) && issuer.client_id.is_none(),
                "client_id",
                "missing; a client secret needs one",
            ),
            (
                !issuer.scopes.iter().any(|scope| scope == "openid"),
                "scopes",
                "must include openid",
            ),
        ];
        problems
            .into_iter()
            .find_map(|(is_present, key, text)| is_present.then_some((key, text)))
    }
}
