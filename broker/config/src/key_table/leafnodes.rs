//! Configuration keys of leaf nodes: the port that leaves connect to, and the hubs that this node connects to.

use std::path::PathBuf;

use front_nats::leaf::config::DEFAULT_PORT;
use front_nats::leaf::{LeafConfig, LeafUser};
use mainstem_core::config::{Credential, GLOBAL_ACCOUNT};
use mainstem_net::config::{ListenAddr, TlsConfig};

use super::fields::{FieldValue, at, optional_section};
use super::listener::TLS;
use super::rules::{FILE, HOST, HOST_AND_PORT, NKEY, WORD};
use super::{HOUR_MS, leaf_remotes};
use crate::kind::{Kind, Value};
use crate::schema::{Field, Key, KeyError, Records};
use crate::secret;

pub const TIMEOUT: Kind = Kind::Duration {
    min: 10,
    max: HOUR_MS,
};

/// The TLS keys of listeners, without the last one, `plaintext_port`.
static PORT_TLS: &[Key<TlsConfig>] = TLS.split_at(TLS.len() - 1).0;

pub static LEAFNODES: &[Key<LeafConfig>] = &[
    Key::optional(
        "host",
        Kind::Text(HOST),
        Field {
            get: |leaf: &LeafConfig| match &leaf.listen {
                Some(at) if !at.host.is_empty() => at.host.load(),
                _ => Value::Unset,
            },
            set: |leaf: &mut LeafConfig, value: Value| match value {
                Value::Text(host) => listener(leaf).host = host,
                _ => leaf.listen.iter_mut().for_each(|at| at.host.clear()),
            },
        },
        "all interfaces, or loopback only if leaves need no login",
        "Bind address for leaves. Setting it changes the default port to 7422.",
    ),
    Key::value(
        "port",
        Kind::Port,
        Field {
            get: |leaf: &LeafConfig| leaf.listen.as_ref().map_or(Value::Off, |at| at.port.load()),
            // A port of `off` is applied later, after all configuration sources are read.
            set: |leaf: &mut LeafConfig, value: Value| {
                if value != Value::Off {
                    listener(leaf).port.store(value);
                }
            },
        },
        "Port for leaves, by convention 7422. With it, the NATS WebSocket port accepts leaves too.",
    )
    .flag("leafnodes-port"),
    Key::optional(
        "advertise",
        Kind::Text(HOST_AND_PORT),
        at!(LeafConfig, advertise),
        "the bind address",
        "Address of this node that leaves learn for failover.",
    ),
    Key::value(
        "no_advertise",
        Kind::Switch,
        at!(LeafConfig, no_advertise),
        "Do not advertise this node to leaves.",
    ),
    Key::value(
        "auth_timeout",
        TIMEOUT,
        at!(LeafConfig, auth_timeout_ms),
        "Authentication timeout.",
    ),
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(LeafConfig, account),
        "Account of leaves if neither leafnodes nor auth has users.",
    ),
    Key::tree(
        "users",
        &Records {
            keys: USER,
            get: |leaf: &LeafConfig| leaf.users.iter().map(UserDraft::from).collect(),
            push: |leaf: &mut LeafConfig, draft| draft.finish(leaf),
            fresh: Default::default,
        },
        "Users of the leaf port only, with full access to their accounts. If there are any, the users of auth cannot link.",
    ),
    Key::tree(
        "tls",
        optional_section!(LeafConfig, tls, PORT_TLS),
        "TLS for the leaf port.",
    ),
    Key::optional(
        "write_deadline",
        TIMEOUT,
        at!(LeafConfig, write_deadline_ms),
        "nats.write_deadline",
        "Write timeout, after which a link is closed as a slow consumer.",
    ),
    Key::value(
        "reconnect",
        TIMEOUT,
        at!(LeafConfig, reconnect_ms),
        "Initial delay before reconnecting to a remote. It grows while attempts fail.",
    ),
    Key::tree(
        "remotes",
        &Records {
            keys: leaf_remotes::REMOTE,
            get: |leaf: &LeafConfig| leaf.remotes.clone(),
            push: leaf_remotes::push,
            fresh: Default::default,
        },
        "Hubs to connect to, with one entry for each linked account.",
    ),
];

fn listener(leaf: &mut LeafConfig) -> &mut ListenAddr {
    leaf.listen.get_or_insert_with(|| ListenAddr {
        host: String::new(),
        port: DEFAULT_PORT,
    })
}

/// The settings of a leaf port user that have been parsed so far.
#[derive(Clone, Default)]
struct UserDraft {
    name: Option<String>,
    password: Option<String>,
    password_file: Option<PathBuf>,
    nkey: Option<String>,
    certificate: bool,
    account: Option<String>,
}

static USER: &[Key<UserDraft>] = &[
    Key::optional(
        "name",
        Kind::Text(WORD),
        at!(UserDraft, name),
        "the nkey is the name",
        "User name, or the identity in the leaf's certificate.",
    ),
    Key::optional(
        "password",
        Kind::Secret,
        at!(UserDraft, password),
        "no password",
        "Password, in plaintext or hashed as in auth.users.",
    ),
    Key::optional(
        "password_file",
        Kind::Text(FILE),
        at!(UserDraft, password_file),
        "none",
        "File containing the password. Read at startup and on each reload.",
    ),
    Key::optional(
        "nkey",
        Kind::Text(NKEY),
        at!(UserDraft, nkey),
        "no nkey",
        "Public key; the leaf signs with its seed.",
    ),
    Key::value(
        "certificate",
        Kind::Switch,
        at!(UserDraft, certificate),
        "Authenticate the leaf by its TLS certificate (verify_and_map).",
    ),
    Key::optional(
        "account",
        Kind::Text(WORD),
        at!(UserDraft, account),
        "the global account $G",
        "Account that the user's links join.",
    ),
];

impl UserDraft {
    fn finish(mut self, leaf: &mut LeafConfig) -> Result<(), KeyError> {
        if let Some(file) = &self.password_file {
            if self.password.is_some() {
                return Err(("password_file", "cannot be combined with password".to_owned()));
            }
            let failure = |reason| ("password_file", format!("{}: {reason}", file.display()));
            self.password = Some(secret::read_file(file).map_err(failure)?);
        }
        let (name, credential) = match (self.name, self.password, self.nkey, self.certificate) {
            (None, None, Some(nkey), false) => (nkey, Credential::Nkey),
            (Some(name), None, None, true) => (name, Credential::Certificate),
            (Some(name), Some(password), None, false) => {
                secret::check_hash(&password).map_err(|reason| ("password", reason))?;
                (name, Credential::Password(password))
            }
            _ => {
                let text = "a user needs a name with either a password or certificate: true, or only an nkey";
                return Err(("name", text.to_owned()));
            }
        };
        if leaf.users.iter().any(|other| other.name == name) {
            return Err((
                "name",
                format!("{name:?} is already defined; users must be unique"),
            ));
        }
        leaf.users.push(LeafUser {
            name,
            credential,
            account: self.account.unwrap_or_else(|| GLOBAL_ACCOUNT.to_owned()),
        });
        Ok(())
    }
}

impl From<&LeafUser> for UserDraft {
    fn from(user: &LeafUser) -> Self {
        let mut draft = Self {
            name: Some(user.name.clone()),
            account: (user.account != GLOBAL_ACCOUNT).then(|| user.account.clone()),
            ..Self::default()
        };
        match &user.credential {
            Credential::Password(password) => draft.password = Some(password.clone()),
            Credential::Nkey => draft.nkey = draft.name.take(),
            Credential::Certificate => draft.certificate = true,
        }
        draft
    }
}
