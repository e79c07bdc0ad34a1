//! Keys of accounts and users.

use std::path::Path;
use std::sync::Arc;

use mainstem_core::auth::{BadHash, check_stored};
use mainstem_core::config::{
    AccountConfig, AuthConfig, Credential, GLOBAL_ACCOUNT, Permissions, RoleConfig, UserConfig,
};

use super::fields::{Slot, at};
use super::permissions::PERMISSIONS;
use super::rules::{CONNECTION_TYPE, FILE, NKEY, WORD};
use super::{MAX_COUNT, MIB};
use crate::config::kind::Kind;
use crate::config::schema::{Key, Records, Section, WrongKey};
use crate::secret;

pub static AUTH: &[Key<AuthConfig>] = &[
    Key::optional(
        "token",
        Kind::Secret,
        at!(AuthConfig, token),
        "no token",
        "One token for everyone, plain or hashed as a password may be. Not together with users.",
    ),
    Key::optional(
        "no_auth_user",
        Kind::Text(WORD),
        at!(AuthConfig, no_auth_user),
        "credentials are needed once there are users",
        "Name or nkey of the user that a connection without credentials becomes.",
    ),
    Key::optional(
        "system_account",
        Kind::Text(WORD),
        at!(AuthConfig, system_account),
        "$SYS",
        "Account that system requests and events live in.",
    ),
    Key::tree(
        "accounts",
        &Records {
            keys: ACCOUNT,
            get: |auth: &AuthConfig| auth.accounts.clone(),
            push: push_account,
            fresh: Default::default,
        },
        "Accounts beside the global one ($G) and the system one: subject spaces of their own.",
    ),
    Key::tree(
        "users",
        &Records {
            keys: USER,
            get: |auth: &AuthConfig| auth.users.iter().map(Draft::from).collect(),
            push: |auth: &mut AuthConfig, draft| draft.finish(auth),
            fresh: Default::default,
        },
        "Users of all accounts. Each has one of password, nkey and certificate.",
    ),
    Key::optional(
        "users_file",
        Kind::Text(FILE),
        at!(AuthConfig, users_file),
        "no such file",
        "File with more users, a line each: NAME PASSWORD [account=NAME] [role=NAME]. `mainstem user` writes it, SIGHUP has it read again.",
    )
    .guards(),
    Key::tree(
        "roles",
        &Records {
            keys: ROLE,
            get: |auth: &AuthConfig| auth.roles.clone(),
            push: push_role,
            fresh: Default::default,
        },
        "Permissions that users of users_file share.",
    ),
];

static ROLE: &[Key<RoleConfig>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(RoleConfig, name),
        "Name of the role. Required.",
    ),
    Key::tree(
        "permissions",
        &Section {
            keys: PERMISSIONS,
            get: |role: &RoleConfig| role.permissions.as_deref().cloned(),
            put: |role, permissions| role.permissions = Some(Arc::new(permissions)),
            fresh: Default::default,
        },
        "What its users may publish and subscribe to; everything without this section.",
    ),
];

static ACCOUNT: &[Key<AccountConfig>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(AccountConfig, name),
        "Name of the account. Required.",
    ),
    Key::optional(
        "max_connections",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(AccountConfig, max_connections),
        "no limit",
        "Connections of all its users.",
    ),
    Key::optional(
        "max_subscriptions",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(AccountConfig, max_subscriptions),
        "no limit",
        "Subscriptions of all its users.",
    ),
    Key::optional(
        "max_subscriptions_per_connection",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(AccountConfig, max_subscriptions_per_connection),
        "the front's own limit",
        "Subscriptions of each of its NATS connections: max_subs of an account in nats-server's file.",
    ),
    Key::optional(
        "max_payload",
        Kind::Size {
            min: 1,
            max: 64 * MIB,
        },
        at!(AccountConfig, max_payload_bytes),
        "the front's own limit",
        "Largest message that its users may publish.",
    ),
];

/// A user while it is read: what it must have is known only at its end.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    name: Option<String>,
    password: Option<String>,
    password_file: Option<String>,
    nkey: Option<String>,
    certificate: bool,
    account: Option<String>,
    permissions: Option<Permissions>,
    connection_types: Option<Vec<String>>,
}

static USER: &[Key<Draft>] = &[
    Key::optional(
        "name",
        Kind::Text(WORD),
        at!(Draft, name),
        "the nkey is the name",
        "Name of the user, or the name that its certificate shows.",
    ),
    Key::optional(
        "password",
        Kind::Secret,
        at!(Draft, password),
        "no password",
        "Password: plain, a bcrypt hash ($2a$, $2b$, $2y$), or a SCRAM credential (SCRAM-SHA-256$...).",
    ),
    Key::optional(
        "password_file",
        Kind::Text(FILE),
        at!(Draft, password_file),
        "no such file",
        "File that holds the password, as a secret that is mounted; read at the start and at each reload.",
    ),
    Key::optional(
        "nkey",
        Kind::Text(NKEY),
        at!(Draft, nkey),
        "no nkey",
        "Public key; the client signs with its seed.",
    ),
    Key::value(
        "certificate",
        Kind::Switch,
        at!(Draft, certificate),
        "The client's TLS certificate proves the name (verify_and_map).",
    ),
    Key::optional(
        "account",
        Kind::Text(WORD),
        at!(Draft, account),
        "the global account $G",
        "Account that the user lives in.",
    ),
    Key::optional(
        "allowed_connection_types",
        Kind::Texts(CONNECTION_TYPE),
        at!(Draft, connection_types),
        "all",
        "Kinds of connection that the user may use.",
    )
    .guards(),
    Key::tree(
        "permissions",
        &Section {
            keys: PERMISSIONS,
            get: |draft: &Draft| draft.permissions.clone(),
            put: |draft, permissions| draft.permissions = Some(permissions),
            fresh: Default::default,
        },
        "What the user may publish and subscribe to; everything without this section.",
    ),
];

fn push_account(auth: &mut AuthConfig, account: AccountConfig) -> Result<(), WrongKey> {
    if account.name.is_empty() {
        return Err(("name", "missing; every account needs a name".to_owned()));
    }
    if account.name == GLOBAL_ACCOUNT {
        return Err((
            "name",
            format!(
                "{:?} is there without being named; allowed: another name",
                account.name
            ),
        ));
    }
    if auth.accounts.iter().any(|other| other.name == account.name) {
        return Err((
            "name",
            format!("{:?} is taken; allowed: a name of its own", account.name),
        ));
    }
    auth.accounts.push(account);
    Ok(())
}

fn push_role(auth: &mut AuthConfig, role: RoleConfig) -> Result<(), WrongKey> {
    if role.name.is_empty() {
        return Err(("name", "missing; every role needs a name".to_owned()));
    }
    if auth.roles.iter().any(|other| other.name == role.name) {
        let why = format!("{:?} is taken; allowed: a name of its own", role.name);
        return Err(("name", why));
    }
    auth.roles.push(role);
    Ok(())
}

impl Draft {
    fn finish(mut self, auth: &mut AuthConfig) -> Result<(), WrongKey> {
        if let Some(file) = self.password_file.take() {
            if self.password.is_some() {
                return Err((
                    "password_file",
                    "a password is given as well; allowed: one of both".to_owned(),
                ));
            }
            let password = secret::of_file(Path::new(&file));
            self.password = Some(password.map_err(|why| ("password_file", format!("{file}: {why}")))?);
        }
        let (name, credential) = self.identity()?;
        if auth.users.iter().any(|other| other.name == name) {
            let key = if self.nkey.is_some() { "nkey" } else { "name" };
            return Err((key, format!("{name:?} is taken; allowed: a user of its own")));
        }
        auth.users.push(UserConfig {
            name,
            credential,
            account: self.account.unwrap_or_else(|| GLOBAL_ACCOUNT.to_owned()),
            permissions: self.permissions.map(Arc::new),
            allowed_connection_types: self.connection_types,
        });
        Ok(())
    }

    fn identity(&self) -> Result<(String, Credential), WrongKey> {
        match (&self.name, &self.password, &self.nkey, self.certificate) {
            (None, None, Some(nkey), false) => Ok((nkey.clone(), Credential::Nkey)),
            (Some(_), None, Some(_), false) => Err((
                "name",
                "a user with an nkey has no other name; allowed: leave it out".to_owned(),
            )),
            (Some(name), Some(password), None, false) => match check_stored(password) {
                Err(why @ BadHash::Scram(_)) => Err(("password", why.to_string())),
                _ => Ok((name.clone(), Credential::Password(password.clone()))),
            },
            (Some(name), None, None, true) => Ok((name.clone(), Credential::Certificate)),
            (None, ..) => Err(("name", "missing; every user needs a name or an nkey".to_owned())),
            (Some(name), None, None, false) => Err((
                "password",
                format!("missing; user {name:?} needs a password or certificate: true"),
            )),
            _ => Err((
                "password",
                "more than one of password, nkey and certificate; allowed: one of them".to_owned(),
            )),
        }
    }
}

impl From<&UserConfig> for Draft {
    fn from(user: &UserConfig) -> Self {
        let is_nkey = user.credential == Credential::Nkey;
        Self {
            name: (!is_nkey).then(|| user.name.clone()),
            nkey: is_nkey.then(|| user.name.clone()),
            password_file: None,
            password: match &user.credential {
                Credential::Password(password) => Some(password.clone()),
                _ => None,
            },
            certificate: user.credential == Credential::Certificate,
            account: (user.account != GLOBAL_ACCOUNT).then(|| user.account.clone()),
            permissions: user.permissions.as_deref().cloned(),
            connection_types: user.allowed_connection_types.clone(),
        }
    }
}
