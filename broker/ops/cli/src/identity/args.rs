//! Arguments of `mainstem user`, `role`, `account`, `quota` and `revocation`, and their effect on an item's settings.
//!
//! A flag that is not given leaves its field as it is.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::ApiArgs;
use super::settings::{AccountSettings, Quota, RoleSettings, Side, UserSettings};
use crate::units;

const SIDES: [(&str, Side); 5] = [
    ("publish", Side::Publish),
    ("subscribe", Side::Subscribe),
    ("configure", Side::Configure),
    ("groups", Side::Groups),
    ("transactional_ids", Side::TransactionalIds),
];

/// One of the nouns whose verbs all use the admin API.
#[derive(Clone, Debug, Args)]
pub struct Noun<V: Subcommand> {
    #[command(flatten)]
    pub api: ApiArgs,
    #[command(subcommand)]
    pub verb: V,
}

/// The arguments of a verb of `mainstem user`, whose other verbs edit a file.
#[derive(Clone, Debug, Args)]
pub struct WithApi<A: Args> {
    #[command(flatten)]
    pub args: A,
    #[command(flatten)]
    pub api: ApiArgs,
}

#[derive(Clone, Debug, Args)]
pub struct Search {
    /// Only names that contain this text
    #[arg(long, value_name = "text")]
    pub search: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Name {
    pub name: String,
}

#[derive(Clone, Debug, Subcommand)]
pub enum UserVerb {
    /// List the configured and managed users of a running broker
    Ls(WithApi<Search>),
    /// Show a user and its access to each account
    Info(WithApi<Name>),
    /// Create a managed user. Prompts for the password, or reads it from standard input
    Create(WithApi<UserFields>),
    /// Change a managed user, or give it access to another account
    Update(WithApi<UserUpdate>),
    /// Remove a managed user's access to one account
    RmAccess(WithApi<Name>),
    /// Check whether a user may do something, and why. Exits with 1 if it may not
    Check(WithApi<Question>),
}

#[derive(Clone, Debug, Subcommand)]
pub enum RoleVerb {
    /// List configured and managed roles
    Ls(Search),
    /// Show a role
    Info(Name),
    /// Create a role
    Create(RoleFields),
    /// Change a role
    Update(RoleFields),
    /// Delete a role that no user has
    Rm(Name),
}

#[derive(Clone, Debug, Subcommand)]
pub enum AccountVerb {
    /// List configured and managed accounts
    Ls(Search),
    /// Show an account
    Info(Name),
    /// Create an account. Requires a system account user
    Create(AccountFields),
    /// Change an account
    Update(AccountFields),
    /// Delete an account that has no users and no streams
    Rm {
        name: String,
        /// Also delete its users, and its streams, queues and topics with all their messages
        #[arg(long)]
        force: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum QuotaVerb {
    /// List quotas, and the nodes on which they throttle clients
    Ls(Search),
    /// Show a quota
    Info(QuotaTarget),
    /// Set the given rates of a quota, and keep the others
    #[command(visible_alias = "create")]
    Update {
        #[command(flatten)]
        target: QuotaTarget,
        #[command(flatten)]
        rates: Rates,
    },
    /// Remove a quota
    Rm(QuotaTarget),
}

#[derive(Clone, Debug, Subcommand)]
pub enum RevocationVerb {
    /// List the revoked users of tokens
    Ls(Search),
    /// Revoke the tokens that were issued to ISSUER:NAME until now, and close their connections
    Create(Name),
    /// Accept the user's unexpired tokens again
    Rm(Name),
}

#[derive(Clone, Debug, Subcommand)]
pub enum RouteVerb {
    /// List the routes that have owners, with their states
    Ls {
        #[command(flatten)]
        search: Search,
        /// Only routes in this state. An orphaned one continues with the last permissions of its deleted owner
        #[arg(long, value_name = "state", value_parser = ["active", "orphaned", "suspended"])]
        state: Option<String>,
    },
    /// Suspend the routes of a deleted user
    Suspend {
        /// The deleted user
        owner: String,
    },
    /// Let the routes of a deleted user continue with its last permissions
    Resume {
        /// The deleted user
        owner: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct UserRemoval {
    pub name: String,
    /// Suspend the managed user's bindings and other routes, which otherwise continue with its last permissions
    #[arg(long)]
    pub suspend_routes: bool,
}

#[derive(Clone, Debug, Args)]
pub struct QuotaTarget {
    /// The whole account, each user without another quota, or one user
    #[arg(value_parser = ["account", "default-user", "user"])]
    pub scope: String,
    /// The user
    #[arg(required_if_eq("scope", "user"))]
    pub name: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Question {
    /// A configured or managed user, or ISSUER:NAME
    name: String,
    /// Groups and transactional IDs take any action
    #[arg(value_parser = ["publish", "subscribe", "configure"])]
    action: String,
    /// The subject, or the name of the resource
    target: String,
    /// The kind of the target. `topic` is a Kafka topic
    #[arg(
        long,
        value_name = "kind",
        default_value = "subject",
        value_parser = ["subject", "queue", "exchange", "topic", "mqtt-topic", "group", "transactional-id"]
    )]
    resource: String,
    /// For an exchange: the routing key or binding key
    #[arg(long, value_name = "key")]
    routing_key: Option<String>,
    /// MQTT client ID, for permissions with %c
    #[arg(long, value_name = "id")]
    client_id: Option<String>,
    /// For a token's user: a value of its roles claim; repeatable
    #[arg(long = "role", value_name = "value")]
    roles: Vec<String>,
}

impl Question {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "user": self.name,
            "action": self.action,
            "name": self.target,
            "resource": self.resource.replace('-', "_"),
            "routing_key": self.routing_key,
            "client_id": self.client_id,
            "roles": self.roles,
        })
    }
}

#[derive(Clone, Debug, Args)]
pub struct UserUpdate {
    #[command(flatten)]
    pub fields: UserFields,
    /// Change the password, and close the user's connections. Prompts for it, or reads it from standard input
    #[arg(long)]
    pub new_password: bool,
}

#[derive(Clone, Debug, Args)]
pub struct UserFields {
    #[command(flatten)]
    pub common: RoleFields,
    /// A role in the account; repeatable. Replaces the present ones
    #[arg(long = "role", value_name = "name")]
    roles: Vec<String>,
    /// Remove its roles in the account
    #[arg(long, conflicts_with = "roles")]
    no_roles: bool,
    /// Comma-separated allowed connection types, such as MQTT,CONSOLE, or `all`
    #[arg(long, value_name = "types", value_delimiter = ',')]
    connection_types: Vec<String>,
}

impl UserFields {
    pub(super) fn apply(&self, user: &mut UserSettings) {
        self.common.apply(&mut user.common);
        if self.no_roles || !self.roles.is_empty() {
            user.roles.clone_from(&self.roles);
        }
        match &self.connection_types[..] {
            [] => {}
            [all] if all == "all" => user.allowed_connection_types = None,
            types => user.allowed_connection_types = Some(types.to_vec()),
        }
    }
}

#[derive(Clone, Debug, Args)]
pub struct RoleFields {
    pub name: String,
    /// Role in the console and the administration APIs
    #[arg(long, value_name = "role", value_parser = ["viewer", "operator", "administrator", "none"])]
    admin_role: Option<String>,
    /// Allow everything in the account
    #[arg(long, value_name = "boolean", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    full_access: Option<bool>,
    /// A rule such as 'publish=orders.>'; repeatable. Replaces that allow list, and `publish=` empties it. The lists are publish,
    /// subscribe, configure, groups and transactional_ids. Write a literal comma as `\,`
    #[arg(long, value_name = "list=rule", value_parser = rule)]
    allow: Vec<(Side, String)>,
    /// As --allow, for the deny lists
    #[arg(long, value_name = "list=rule", value_parser = rule)]
    deny: Vec<(Side, String)>,
    /// Allow one response to each received request
    #[arg(long, value_name = "boolean", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_responses: Option<bool>,
    /// Remove the present allow and deny lists
    #[arg(long)]
    reset_permissions: bool,
    #[command(flatten)]
    rates: Rates,
}

impl RoleFields {
    pub(super) fn apply(&self, RoleSettings { admin_role, grant }: &mut RoleSettings) {
        if let Some(role) = &self.admin_role {
            *admin_role = (role != "none").then(|| role.clone());
        }
        if let Some(full_access) = self.full_access {
            grant.full_access = full_access;
        }
        if self.reset_permissions {
            grant.permissions = None;
        }
        for &(side, _) in &self.allow {
            grant.permissions.get_or_insert_default().rules(side).allow = Some(rules_of(side, &self.allow));
        }
        for &(side, _) in &self.deny {
            grant.permissions.get_or_insert_default().rules(side).deny = rules_of(side, &self.deny);
        }
        if let Some(allow_responses) = self.allow_responses {
            grant.permissions.get_or_insert_default().allow_responses = allow_responses;
        }
        self.rates.apply(&mut grant.quota);
    }
}

fn rules_of(side: Side, rules: &[(Side, String)]) -> Vec<String> {
    let rules = rules
        .iter()
        .filter(|(other, rule)| *other == side && !rule.is_empty());
    rules.map(|(_, rule)| rule.clone()).collect()
}

#[derive(Clone, Debug, Args)]
pub struct AccountFields {
    pub name: String,
    /// Free text
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// Connections on each node, or `none`
    #[arg(long, value_name = "count", value_parser = count)]
    max_connections: Option<Limit>,
    /// Subscriptions on each node, or `none`
    #[arg(long, value_name = "count", value_parser = count)]
    max_subscriptions: Option<Limit>,
    /// Size of a message, or `none`
    #[arg(long, value_name = "size", value_parser = size)]
    max_payload: Option<Limit>,
    #[command(flatten)]
    rates: Rates,
}

impl AccountFields {
    pub(super) fn apply(&self, account: &mut AccountSettings) {
        if let Some(description) = &self.description {
            account.description.clone_from(description);
        }
        set_limit(&mut account.max_connections, self.max_connections);
        set_limit(&mut account.max_subscriptions, self.max_subscriptions);
        set_limit(&mut account.max_payload, self.max_payload);
        self.rates.apply(&mut account.quota);
    }
}

#[derive(Clone, Debug, Args)]
pub struct Rates {
    /// Quota of messages sent to each node, or `none`
    #[arg(long, value_name = "count", value_parser = count)]
    messages_per_second: Option<Limit>,
    /// Quota of bytes sent to each node, or `none`
    #[arg(long, value_name = "size", value_parser = size)]
    bytes_per_second: Option<Limit>,
    /// Quota of bytes that Kafka clients fetch from each node, or `none`
    #[arg(long, value_name = "size", value_parser = size)]
    fetch_bytes_per_second: Option<Limit>,
}

impl Rates {
    pub(super) fn apply(&self, quota: &mut Quota) {
        set_limit(&mut quota.messages_per_second, self.messages_per_second);
        set_limit(&mut quota.bytes_per_second, self.bytes_per_second);
        set_limit(&mut quota.fetch_bytes_per_second, self.fetch_bytes_per_second);
    }
}

/// The parsed value of a limit flag. `None` means unlimited.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

fn set_limit(field: &mut Option<u64>, limit: Option<Limit>) {
    if let Some(Limit(value)) = limit {
        *field = value;
    }
}

fn limit(text: &str, number: Option<u64>, allowed: &'static str) -> Result<Limit, &'static str> {
    (number.is_some() || text == "none")
        .then_some(Limit(number))
        .ok_or(allowed)
}

fn count(text: &str) -> Result<Limit, &'static str> {
    limit(text, text.parse().ok(), "allowed: a whole number, or none")
}

fn size(text: &str) -> Result<Limit, &'static str> {
    limit(
        text,
        units::parse_size(text).ok(),
        "allowed: a size such as 512B, 64KiB, 1GiB, or none",
    )
}

fn rule(text: &str) -> Result<(Side, String), String> {
    // A comma is valid in a subject, so a list that was taken for one deny rule would deny none of its items.
    if text.replace(r"\,", "").contains(',') {
        return Err(r"a comma does not separate rules: repeat the flag for each rule, or write '\,' for a literal comma".to_owned());
    }
    let text = text.replace(r"\,", ",");
    let parse =
        |(name, side): &(&str, Side)| Some((*side, text.strip_prefix(*name)?.strip_prefix('=')?.to_owned()));
    SIDES.iter().find_map(parse).ok_or_else(|| {
        let names = SIDES.map(|(name, _)| name).join(", ");
        format!("allowed: LIST=RULE, where LIST is one of {names}")
    })
}
