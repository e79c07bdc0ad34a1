//! Keys of each entry in `leafnodes.remotes`.

use front_nats::leaf::{LeafConfig, RemoteConfig, RemoteTls, RemoteUrl, Secret};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::fields::{FieldValue, at, empty_is_unset, optional_section};
use super::leafnodes::TIMEOUT;
use super::rules::{FILE, HOST, SUBJECT, TEXT, WORD};
use crate::kind::{Kind, Rule, Value};
use crate::leafnodes;
use crate::schema::{Field, Key, KeyError};

const URL: Rule = Rule {
    allowed: "a nats-leaf, tls, ws or wss URL, such as nats-leaf://hub:7422",
    accepts: |text| text.parse::<RemoteUrl>().is_ok(),
};

pub static REMOTE: &[Key<RemoteConfig>] = &[
    Key::optional(
        "name",
        Kind::Text(WORD),
        empty_is_unset!(RemoteConfig, name),
        "the host and port of the first URL",
        "Name in logs and metrics.",
    ),
    Key::value(
        "urls",
        Kind::Texts(URL),
        Field {
            get: |remote: &RemoteConfig| Value::Texts(remote.urls.iter().map(with_credentials).collect()),
            set: |remote: &mut RemoteConfig, value: Value| {
                if let Value::Texts(urls) = value {
                    remote.urls = urls.iter().filter_map(|url| url.parse().ok()).collect();
                }
            },
        },
        "Nodes of the hub, each optionally with USER:PASSWORD@ or TOKEN@. Required.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(RemoteConfig, account),
        "Local account to link. The login selects the account at the hub.",
    ),
    Key::optional(
        "user",
        Kind::Text(TEXT),
        at!(RemoteConfig, user),
        "no user",
        "User name at the hub, for URLs without credentials.",
    ),
    Key::optional(
        "password",
        Kind::Secret,
        at!(RemoteConfig, password),
        "no password",
        "Password at the hub.",
    ),
    Key::optional(
        "password_file",
        Kind::Text(FILE),
        at!(RemoteConfig, password_file),
        "no file",
        "File containing the password. Read on each connection attempt.",
    ),
    Key::optional(
        "token",
        Kind::Secret,
        at!(RemoteConfig, token),
        "no token",
        "Token for the hub.",
    ),
    Key::optional(
        "credentials_file",
        Kind::Text(FILE),
        at!(RemoteConfig, credentials_file),
        "no file",
        "A .creds file with a user JWT and its seed. Read on each connection attempt.",
    ),
    Key::optional(
        "nkey_seed",
        Kind::Secret,
        at!(RemoteConfig, nkey_seed),
        "no nkey",
        "Seed of an nkey user at the hub.",
    ),
    Key::tree(
        "tls",
        optional_section!(RemoteConfig, tls, TLS),
        "Requires TLS to the hub. An empty section uses the system CAs and no client certificate.",
    ),
    Key::value(
        "deny_imports",
        Kind::Texts(SUBJECT),
        at!(RemoteConfig, deny_imports),
        "Subjects that are not accepted from the hub.",
    ),
    Key::value(
        "deny_exports",
        Kind::Texts(SUBJECT),
        at!(RemoteConfig, deny_exports),
        "Subjects that are not sent to the hub.",
    ),
    Key::value(
        "no_randomize",
        Kind::Switch,
        at!(RemoteConfig, no_randomize),
        "Try the URLs in order.",
    ),
    Key::value(
        "ignore_discovered_servers",
        Kind::Switch,
        at!(RemoteConfig, ignore_discovered_servers),
        "Ignore the addresses that the hub advertises.",
    ),
    Key::value(
        "hub",
        Kind::Switch,
        at!(RemoteConfig, is_hub),
        "Reverse the roles: this node connects, but acts as the hub.",
    ),
    Key::value(
        "disabled",
        Kind::Switch,
        at!(RemoteConfig, is_disabled),
        "Do not connect to this remote.",
    ),
    Key::value(
        "connect_timeout",
        TIMEOUT,
        at!(RemoteConfig, connect_timeout_ms),
        "Timeout of each connection attempt.",
    ),
];

static TLS: &[Key<RemoteTls>] = &[
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(RemoteTls, ca_file),
        "the system CAs",
        "CA certificates for verifying the hub, PEM.",
    ),
    Key::optional(
        "cert_file",
        Kind::Text(FILE),
        at!(RemoteTls, cert_file),
        "no certificate",
        "Client certificate chain, PEM.",
    ),
    Key::optional(
        "key_file",
        Kind::Text(FILE),
        at!(RemoteTls, key_file),
        "no key",
        "Private key of the client certificate, PEM.",
    ),
    Key::optional(
        "server_name",
        Kind::Text(HOST),
        at!(RemoteTls, server_name),
        "the host of the URL",
        "Host name expected in the hub's certificate.",
    ),
    Key::value(
        "handshake_first",
        Kind::Switch,
        at!(RemoteTls, handshake_first),
        "Start the TLS handshake without waiting for INFO.",
    ),
];

impl FieldValue for Secret {
    fn load(&self) -> Value {
        self.0.load()
    }
    fn store(&mut self, value: Value) {
        self.0.store(value);
    }
}

/// Formats the URL with its credentials, because the output of `--print-config` must load to the same options.
fn with_credentials(url: &RemoteUrl) -> String {
    let encode = |secret: &Secret| utf8_percent_encode(&secret.0, NON_ALPHANUMERIC).to_string();
    let login = match (&url.user, &url.password) {
        (Some(user), Some(password)) => format!("://{}:{}@", encode(user), encode(password)),
        (Some(token), None) => format!("://{}@", encode(token)),
        (None, _) => return url.to_string(),
    };
    url.to_string().replacen("://", &login, 1)
}

/// Validates a remote and appends it.
pub fn push(leaf: &mut LeafConfig, remote: RemoteConfig) -> Result<(), KeyError> {
    leafnodes::check_urls(&remote).map_err(|text| ("urls", text.to_owned()))?;
    if leafnodes::is_name_taken(&leaf.remotes, &remote) {
        let text = format!(
            "account {:?} already has a remote named {:?}; give this one another name",
            remote.account,
            remote.display_name()
        );
        return Err(("name", text));
    }
    let has_password = remote.password.is_some() || remote.password_file.is_some();
    let seed = remote.nkey_seed.as_ref();
    let conflicts = [
        (
            remote.password.is_some() && remote.password_file.is_some(),
            "password_file",
            "cannot be combined with password",
        ),
        (
            has_password && remote.user.is_none(),
            "user",
            "missing; a password needs a user",
        ),
        (
            remote.token.is_some() && remote.user.is_some(),
            "token",
            "cannot be combined with user",
        ),
        (
            seed.is_some() && remote.credentials_file.is_some(),
            "nkey_seed",
            "cannot be combined with credentials_file",
        ),
        (
            seed.is_some_and(|seed| !leafnodes::is_user_seed(&seed.0)),
            "nkey_seed",
            "not the seed of a user; allowed: SU and 56 more characters",
        ),
    ];
    if let Some((_, key, text)) = conflicts.into_iter().find(|(applies, ..)| *applies) {
        return Err((key, text.to_owned()));
    }
    leaf.remotes.push(remote);
    Ok(())
}
