//! Keys of accounts and users.

use std::path::Path;
use std::sync::Arc;

use mainstem_core::auth::Role;
use mainstem_core::config::{
    AccountConfig, AuthConfig, Credential, GLOBAL_ACCOUNT, Permissions, Quota, RoleConfig, UserConfig,
    VirtualHost,
};

use super::fields::{FieldValue, at, optional_section};
use super::issuers::ISSUERS;
use super::nats_auth::{CALLOUT, OPERATOR};
use super::permissions::PERMISSIONS;
use super::rules::{CONNECTION_TYPE, FILE, NKEY, RABBITMQ_TAG, WORD};
use super::sharing::{EXPORTS, GLOBAL_MAPPINGS, IMPORTS, MAPPINGS};
use super::{MAX_COUNT, MIB, TIB};
use crate::kind::{Kind, Value};
use crate::schema::{Key, KeyError, Records, Section};
use crate::secret;

pub static AUTH: &[Key<AuthConfig>] = &[
    Key::optional(
        "token",
        Kind::Secret,
        at!(AuthConfig, token),
        "no token",
        "Authentication token shared by all clients, in plaintext or hashed like a password. Cannot be combined with users or issuers.",
    ),
    Key::optional(
        "no_auth_user",
        Kind::Text(WORD),
        at!(AuthConfig, no_auth_user),
        "credentials are required if users or issuers are configured",
        "Name or nkey of the user assigned to connections without credentials.",
    ),
    Key::optional(
        "system_account",
        Kind::Text(WORD),
        at!(AuthConfig, system_account),
        "$SYS, or the operator's system account",
        "Account for system requests and events.",
    ),
    Key::tree("mappings", &GLOBAL_MAPPINGS, "Subject mappings of the global account ($G)."),
    Key::tree(
        "accounts",
        &Records {
            keys: ACCOUNT,
            get: |auth: &AuthConfig| {
                let listed = auth.accounts.iter().filter(|one| one.name != GLOBAL_ACCOUNT);
                listed.cloned().collect()
            },
            push: push_account,
            fresh: Default::default,
        },
        "Accounts in addition to the global ($G) and system accounts. Each has an isolated subject namespace.",
    ),
    Key::tree(
        "users",
        &Records {
            keys: USER,
            get: |auth: &AuthConfig| auth.users.iter().map(UserDraft::from).collect(),
            push: |auth: &mut AuthConfig, draft| draft.finish(auth),
            fresh: Default::default,
        },
        "Users of all accounts. Each authenticates with a password, an nkey or a certificate.",
    ),
    Key::optional(
        "users_file",
        Kind::Text(FILE),
        at!(AuthConfig, users_file),
        "none",
        "File of additional users, one per line: NAME PASSWORD [account=NAME] [role=NAME]. Edit it with `mainstem user`; \
         SIGHUP reloads it.",
    )
    .restricts_access(),
    Key::tree(
        "roles",
        &Records {
            keys: ROLE,
            get: |auth: &AuthConfig| auth.roles.clone(),
            push: push_role,
            fresh: Default::default,
        },
        "Named permission sets for the users in users_file, managed users and the users of issuers.",
    ),
    Key::tree(
        "issuers",
        &ISSUERS,
        "OpenID Connect providers whose tokens are accepted on every protocol.",
    ),
    Key::tree("operator", &OPERATOR, "Operator mode, in which accounts and users are NATS JWTs. Cannot be combined with other users or accounts."),
    Key::tree("callout", &CALLOUT, "A NATS service that decides on the logins of every protocol."),
];

static QUOTA: &[Key<Quota>] = &[
    Key::optional(
        "messages_per_second",
        Kind::Count {
            min: 1,
            max: MAX_COUNT,
        },
        at!(Quota, messages_per_second),
        "no limit",
        "Maximum rate of published messages on each node.",
    ),
    Key::optional(
        "bytes_per_second",
        Kind::Size { min: 1, max: TIB },
        at!(Quota, bytes_per_second),
        "no limit",
        "Maximum rate of bytes that clients send to each node.",
    ),
    Key::optional(
        "fetch_bytes_per_second",
        Kind::Size { min: 1, max: TIB },
        at!(Quota, fetch_bytes_per_second),
        "no limit",
        "Maximum rate of bytes that Kafka clients fetch from each node.",
    ),
];

static ROLE: &[Key<RoleConfig>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(RoleConfig, name),
        "Name of the role. Required.",
    ),
    Key::optional(
        "admin_role",
        Kind::Choice(&Role::NAMES),
        at!(RoleConfig, admin_role),
        "none; administrator for unrestricted users of the system account",
        "Access to the console and the administration APIs. It adds no subject permission.",
    ),
    Key::tree(
        "permissions",
        &Section {
            keys: PERMISSIONS,
            get: |role: &RoleConfig| role.permissions.as_deref().cloned(),
            put: |role, permissions| role.permissions = Some(Arc::new(permissions)),
            fresh: Default::default,
        },
        "Publish and subscribe permissions of the role. If omitted, a role with an admin_role adds none, and any other is unrestricted.",
    ),
    Key::tree(
        "quota",
        &Section {
            keys: QUOTA,
            get: |role: &RoleConfig| if_limited(role.quota),
            put: |role, quota| role.quota = quota,
            fresh: Default::default,
        },
        "Rate limits of each user with the role.",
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
        "Maximum connections in the account.",
    ),
    Key::optional(
        "max_subscriptions",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(AccountConfig, max_subscriptions),
        "no limit",
        "Maximum subscriptions in the account.",
    ),
    Key::optional(
        "max_subscriptions_per_connection",
        Kind::Count {
            min: 0,
            max: MAX_COUNT,
        },
        at!(AccountConfig, max_subscriptions_per_connection),
        "the protocol's limit",
        "Maximum subscriptions per NATS connection (an account's max_subs in nats-server).",
    ),
    Key::optional(
        "max_payload",
        Kind::Size {
            min: 1,
            max: 64 * MIB,
        },
        at!(AccountConfig, max_payload_bytes),
        "the protocol's limit",
        "Maximum size of a message published in the account.",
    ),
    Key::tree(
        "quota",
        &Section {
            keys: QUOTA,
            get: |account: &AccountConfig| if_limited(account.quota),
            put: |account, quota| account.quota = quota,
            fresh: Default::default,
        },
        "Rate limits that all users of the account share.",
    ),
    Key::tree(
        "mappings",
        &MAPPINGS,
        "Rewrites the subjects that the account's clients publish to.",
    ),
    Key::tree("exports", &EXPORTS, "Subjects that other accounts may import."),
    Key::tree(
        "imports",
        &IMPORTS,
        "Subjects that other accounts export to this one.",
    ),
];

/// A user's keys as read so far. Required keys and conflicts are checked once all are read.
#[derive(Clone, Debug, Default)]
pub struct UserDraft {
    name: Option<String>,
    password: Option<String>,
    password_file: Option<String>,
    nkey: Option<String>,
    certificate: bool,
    account: Option<String>,
    permissions: Option<Permissions>,
    connection_types: Option<Vec<String>>,
    virtual_hosts: Vec<VirtualHost>,
    admin_role: Option<Role>,
    rabbitmq_tags: Vec<String>,
    quota: Quota,
}

static USER: &[Key<UserDraft>] = &[
    Key::optional(
        "name",
        Kind::Text(WORD),
        at!(UserDraft, name),
        "the nkey is the name",
        "User name, or the identity in the client certificate.",
    ),
    Key::optional(
        "password",
        Kind::Secret,
        at!(UserDraft, password),
        "no password",
        "Password: plaintext, a SCRAM credential (SCRAM-SHA-256$...), or a bcrypt ($2a$, $2b$, $2y$), mosquitto ($6$, $7$) or \
         RabbitMQ (RABBITMQ-SHA-256$...) hash.",
    ),
    Key::optional(
        "password_file",
        Kind::Text(FILE),
        at!(UserDraft, password_file),
        "none",
        "File containing the password, such as a mounted secret. Read at startup and on each reload.",
    ),
    Key::optional(
        "nkey",
        Kind::Text(NKEY),
        at!(UserDraft, nkey),
        "no nkey",
        "Public key; the client signs with its seed.",
    ),
    Key::value(
        "certificate",
        Kind::Switch,
        at!(UserDraft, certificate),
        "Authenticate the user by TLS client certificate (verify_and_map).",
    ),
    Key::optional(
        "account",
        Kind::Text(WORD),
        at!(UserDraft, account),
        "the global account $G",
        "Account that the user belongs to.",
    ),
    Key::optional(
        "admin_role",
        Kind::Choice(&Role::NAMES),
        at!(UserDraft, admin_role),
        "none; administrator for unrestricted users of the system account",
        "Access to the console and the administration APIs. It adds no subject permission.",
    ),
    Key::value(
        "rabbitmq_tags",
        Kind::Texts(RABBITMQ_TAG),
        at!(UserDraft, rabbitmq_tags),
        "Rights in the console and the administration APIs, as these tags have in RabbitMQ.",
    ),
    Key::optional(
        "allowed_connection_types",
        Kind::Texts(CONNECTION_TYPE),
        at!(UserDraft, connection_types),
        "all",
        "Connection types that the user may use.",
    )
    .restricts_access(),
    Key::tree(
        "permissions",
        optional_section!(UserDraft, permissions, PERMISSIONS),
        "Publish and subscribe permissions of the user. If omitted, a viewer or operator has none, and any other user is unrestricted.",
    ),
    Key::tree(
        "quota",
        &Section {
            keys: QUOTA,
            get: |draft: &UserDraft| if_limited(draft.quota),
            put: |draft, quota| draft.quota = quota,
            fresh: Default::default,
        },
        "Rate limits of the user, in each of its accounts.",
    ),
    Key::tree(
        "virtual_hosts",
        &Records {
            keys: VIRTUAL_HOST,
            get: |draft: &UserDraft| draft.virtual_hosts.clone(),
            push: push_virtual_host,
            fresh: Default::default,
        },
        "Additional accounts that the user can select as an AMQP or STOMP virtual host.",
    ),
];

static VIRTUAL_HOST: &[Key<VirtualHost>] = &[
    Key::value(
        "account",
        Kind::Text(WORD),
        at!(VirtualHost, account),
        "Additional account that the user can select as a virtual host. Required.",
    ),
    Key::tree(
        "permissions",
        &Section {
            keys: PERMISSIONS,
            get: |host: &VirtualHost| host.permissions.as_deref().cloned(),
            put: |host, permissions| host.permissions = Some(Arc::new(permissions)),
            fresh: Default::default,
        },
        "Permissions of the user in this account. If omitted, the user's own apply; `{}` is unrestricted.",
    ),
];

impl FieldValue for Role {
    fn load(&self) -> Value {
        Value::Text(self.name().to_owned())
    }

    fn store(&mut self, value: Value) {
        *self = Self::ALL
            .into_iter()
            .find(|role| role.name() == value.as_text())
            .unwrap_or(*self);
    }
}

fn if_limited(quota: Quota) -> Option<Quota> {
    (!quota.is_unlimited()).then_some(quota)
}

fn push_virtual_host(user: &mut UserDraft, host: VirtualHost) -> Result<(), KeyError> {
    if host.account.is_empty() {
        return Err((
            "account",
            "missing; every virtual host needs an account".to_owned(),
        ));
    }
    user.virtual_hosts.push(host);
    Ok(())
}

fn push_account(auth: &mut AuthConfig, account: AccountConfig) -> Result<(), KeyError> {
    if account.name.is_empty() {
        return Err(("name", "missing; every account needs a name".to_owned()));
    }
    if account.name == GLOBAL_ACCOUNT {
        return Err(("name", format!("{:?} is a reserved account name", account.name)));
    }
    if auth.accounts.iter().any(|other| other.name == account.name) {
        return Err((
            "name",
            format!("{:?} is already defined; names must be unique", account.name),
        ));
    }
    auth.accounts.push(account);
    Ok(())
}

fn push_role(auth: &mut AuthConfig, role: RoleConfig) -> Result<(), KeyError> {
    if role.name.is_empty() {
        return Err(("name", "missing; every role needs a name".to_owned()));
    }
    if auth.roles.iter().any(|other| other.name == role.name) {
        let reason = format!("{:?} is already defined; names must be unique", role.name);
        return Err(("name", reason));
    }
    auth.roles.push(role);
    Ok(())
}

impl UserDraft {
    fn finish(mut self, auth: &mut AuthConfig) -> Result<(), KeyError> {
        if let Some(file) = self.password_file.take() {
            if self.password.is_some() {
                return Err(("password_file", "cannot be combined with password".to_owned()));
            }
            let password = secret::read_file(Path::new(&file))
                .and_then(|password| secret::check_hash(&password).map(|()| password));
            self.password = Some(password.map_err(|reason| ("password_file", format!("{file}: {reason}")))?);
        }
        let (name, credential) = self.identity()?;
        if auth.users.iter().any(|other| other.name == name) {
            let key = if self.nkey.is_some() { "nkey" } else { "name" };
            return Err((key, format!("{name:?} is already defined; users must be unique")));
        }
        auth.users.push(UserConfig {
            name,
            credential,
            account: self.account.unwrap_or_else(|| GLOBAL_ACCOUNT.to_owned()),
            permissions: self.permissions.map(Arc::new),
            allowed_connection_types: self.connection_types,
            virtual_hosts: self.virtual_hosts,
            admin_role: self.admin_role,
            rabbitmq_tags: self.rabbitmq_tags,
            quota: self.quota,
        });
        Ok(())
    }

    fn identity(&self) -> Result<(String, Credential), KeyError> {
        match (&self.name, &self.password, &self.nkey, self.certificate) {
            (None, None, Some(nkey), false) => Ok((nkey.clone(), Credential::Nkey)),
            (Some(_), None, Some(_), false) => Err(("name", "cannot be combined with nkey".to_owned())),
            (Some(name), Some(password), None, false) => match secret::check_hash(password) {
                Err(reason) => Err(("password", reason)),
                Ok(()) => Ok((name.clone(), Credential::Password(password.clone()))),
            },
            (Some(name), None, None, true) => Ok((name.clone(), Credential::Certificate)),
            (None, ..) => Err(("name", "missing; every user needs a name or an nkey".to_owned())),
            (Some(name), None, None, false) => Err((
                "password",
                format!("missing; user {name:?} needs a password or certificate: true"),
            )),
            _ => Err((
                "password",
                "password, nkey and certificate are mutually exclusive".to_owned(),
            )),
        }
    }
}

impl From<&UserConfig> for UserDraft {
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
            virtual_hosts: user.virtual_hosts.clone(),
            admin_role: user.admin_role,
            rabbitmq_tags: user.rabbitmq_tags.clone(),
            quota: user.quota,
        }
    }
}
