//! Managed users.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use mainstem_identity::acl::{Acl, AclError};
use mainstem_identity::model::{AdminRole, Permissions};
use mainstem_identity::rabbitmq::{Grants, Permission, TopicPermission};
use mainstem_identity::validate::{
    check_admin_role, check_connection_types, check_grants, check_hashes, check_name, check_password,
    check_permissions, is_hashed,
};
use mainstem_text::secret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::at;
use crate::{Declaration, Invalid, ResourceKind, ResourceName};

/// A user, with its access to this account. Without a password key, an existing user keeps its password.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct User {
    pub name: String,
    /// Whether this entry only gives access to a user whose default account is another one.
    pub access_only: bool,
    /// The password that the command line has read. A file cannot set it.
    #[schema(ignore)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// The environment variable that holds the password or its hash.
    pub password_env: Option<String>,
    /// The file that holds the password or its hash, relative to this file.
    pub password_file: Option<String>,
    /// A bcrypt, SCRAM, mosquitto or RabbitMQ hash.
    pub password_hash: Option<String>,
    pub admin_role: Option<AdminRole>,
    /// RabbitMQ's user tags, instead of `admin_role`.
    pub rabbitmq_tags: Vec<String>,
    /// The connection types that the user may log in with. The default is all types.
    pub allowed_connection_types: Option<Vec<String>>,
    /// Roles of this account or of the configuration.
    pub roles: Vec<String>,
    /// Whether the user may do everything in this account.
    pub full_access: bool,
    pub permissions: Option<Permissions>,
    pub rabbitmq_permissions: Option<Permission>,
    /// RabbitMQ's topic permissions, by exchange.
    pub rabbitmq_topic_permissions: BTreeMap<String, TopicPermission>,
    pub kafka_acls: BTreeSet<Acl>,
}

impl User {
    pub fn rabbitmq_grants(&self) -> Grants {
        Grants {
            permission: self.rabbitmq_permissions.clone(),
            topics: self.rabbitmq_topic_permissions.clone(),
        }
    }

    /// Checks the settings that hold in all of the user's accounts.
    fn validate_login(&self) -> Result<(), Invalid> {
        let passwords = [
            ("password", self.password.is_some()),
            ("password_env", self.password_env.is_some()),
            ("password_file", self.password_file.is_some()),
            ("password_hash", self.password_hash.is_some()),
        ];
        let roles = [
            ("admin_role", self.admin_role.is_some()),
            ("rabbitmq_tags", !self.rabbitmq_tags.is_empty()),
        ];
        let types = [(
            "allowed_connection_types",
            self.allowed_connection_types.is_some(),
        )];
        for alternatives in [&passwords[..], &roles, &types] {
            let mut given = alternatives.iter().filter(|(_, is_set)| *is_set);
            let Some((first, _)) = given.next() else { continue };
            if self.access_only {
                return Err(Invalid::at(
                    &[first],
                    "cannot be combined with access_only: set it in the user's default account",
                ));
            }
            if let Some((second, _)) = given.next() {
                return Err(Invalid::at(&[second], format!("cannot be combined with {first}")));
            }
        }
        at(
            "password",
            self.password.as_deref().map_or(Ok(()), check_password),
        )?;
        at("password_hash", check_hashes(self.password_hash.as_slice()))?;
        at("admin_role", check_admin_role(self.admin_role, &[]))?;
        let types = self.allowed_connection_types.as_deref().unwrap_or_default();
        at("allowed_connection_types", check_connection_types(types))
    }

    /// Sets the password from a variable or file. As in the configuration, it may be a hash.
    fn set_secret(&mut self, secret: String) -> mainstem_identity::Result<()> {
        if is_hashed(&secret) {
            self.password_hash = Some(secret);
            check_hashes(self.password_hash.as_slice())
        } else {
            check_password(self.password.insert(secret))
        }
    }
}

impl Declaration for User {
    const KIND: ResourceKind = ResourceKind::User;
    const SECTION: &str = "users";
    const SECRET: &[&str] = &["password", "password_env", "password_file", "password_hash"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn validate(&self) -> Result<(), Invalid> {
        at("name", check_name("user", &self.name))?;
        self.validate_login()?;
        at(
            "permissions",
            self.permissions.as_ref().map_or(Ok(()), check_permissions),
        )?;
        let mut grants = self.rabbitmq_grants();
        let without_topics = Grants {
            permission: grants.permission.take(),
            ..Grants::default()
        };
        at("rabbitmq_permissions", check_grants(&without_topics))?;
        at("rabbitmq_topic_permissions", check_grants(&grants))?;
        for acl in &self.kafka_acls {
            // An incomplete ACL only causes a warning in the plan, because a broker can have one and export it.
            if let Err(error @ AclError::Unsupported { .. }) = acl.check_among(&BTreeSet::new()) {
                return Err(Invalid::at(&["kafka_acls"], error));
            }
        }
        Ok(())
    }

    fn dependencies(&self) -> Vec<ResourceName> {
        Vec::from_iter(self.roles.iter().map(|role| ResourceKind::Role.named(role)))
    }

    // The errors name neither the variable nor the file, because a template may have put the password in their place.
    fn read_external(&mut self, directory: &Path) -> Result<(), Invalid> {
        if self.password.is_some() {
            return Err(Invalid::at(
                &["password"],
                "a file must not contain a password: use password_env, password_file or password_hash",
            ));
        }
        if let Some(variable) = self.password_env.take() {
            let value = std::env::var(variable).unwrap_or_default();
            let Some(secret) = secret::read(&value) else {
                return Err(Invalid::at(
                    &["password_env"],
                    "the environment variable is not set, empty or not UTF-8",
                ));
            };
            at("password_env", self.set_secret(secret.to_owned()))?;
        }
        if let Some(file) = self.password_file.take() {
            let secret = at("password_file", secret::read_file(&directory.join(file)))?;
            at("password_file", self.set_secret(secret))?;
        }
        Ok(())
    }
}
