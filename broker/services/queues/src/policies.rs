//! Policies: arguments that apply to queues by name pattern, in addition to their declared arguments.
//!
//! An account's policies are stored in the metadata of its empty `$POLICIES` stream, so every node has them. The arguments that
//! a queue gets from its policy are copied to its own stream's metadata, separately from the declared ones, so clients need not
//! know of them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_core::reserved;
use mainstem_exchanges::Owners;
use mainstem_streams::config::{Metadata, StreamConfig};
use mainstem_streams::error::Error;
use mainstem_streams::{StreamRef, version};
use tokio::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::arguments::{ArgumentError, Arguments, CONSUMER_TIMEOUT, DELIVERY_LIMIT, QUEUE_TYPE, Value};
use crate::commands::QueueCommand;
use crate::default_type::DEFAULT_TYPE_KEY;
use crate::limits::refine_limits;
use crate::pattern::Pattern;
use crate::permissions::{self, Denied};
use crate::priorities::MAX_PRIORITY;
use crate::queues::Queues;
use crate::{delays, names};

/// The stream whose metadata holds an account's policies.
pub(crate) const POLICY_STREAM: &str = reserved::POLICIES;
/// Queue metadata: the key for the applied policy's name, and the key prefix for its arguments.
const APPLIED_POLICY_KEY: &str = "mainstem.policy";
const ARGUMENT_KEY_PREFIX: &str = "mainstem.policy.";
/// Queue metadata key for the user who set the applied policy.
const OWNER_KEY: &str = "mainstem.policy_owner";
/// Metadata key and value of the delivery limit for a quorum queue that gets none from an argument or a policy. Older queues
/// lack the key.
pub(crate) const DEFAULT_DELIVERY_LIMIT: (&str, &str) = ("mainstem.queue.default_delivery_limit", "20");
const ALTERNATE_EXCHANGE_KEY: &str = "alternate-exchange";
/// Policy definition keys that correspond to no queue argument.
const NON_ARGUMENT_KEYS: [&str; 4] = [
    ALTERNATE_EXCHANGE_KEY,
    "federation-upstream",
    "federation-upstream-set",
    "target-group-size",
];
/// Arguments that cannot change after a queue is declared.
const IMMUTABLE_ARGUMENTS: [&str; 2] = [QUEUE_TYPE, MAX_PRIORITY];

/// A policy in RabbitMQ's definitions format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub name: Box<str>,
    /// A regular expression that selects queues by name.
    pub pattern: Box<str>,
    #[serde(rename = "apply-to", default = "default_apply_to")]
    pub apply_to: Box<str>,
    /// Queue arguments, without their `x-` prefix.
    pub definition: BTreeMap<String, Json>,
    /// Only the matching policy with the highest priority applies to a queue.
    #[serde(default)]
    pub priority: i64,
    /// The user who set it last. It is neither taken from requests nor listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<Box<str>>,
    /// Distinguishes the policy from an earlier one of the same name, unless it was created before format 8. It is neither taken
    /// from requests nor listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
}

fn default_apply_to() -> Box<str> {
    "all".into()
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PolicyError {
    #[error("policy name is required")]
    MissingName,
    #[error("the policy name {DEFAULT_TYPE_KEY:?} is reserved")]
    ReservedName,
    #[error("invalid default_queue_type {0:?}; allowed: classic, quorum, stream")]
    QueueType(Box<str>),
    #[error("alternate-exchange must be a string")]
    Alternate,
    #[error("invalid pattern {0:?}: {1}")]
    Pattern(Box<str>, regex::Error),
    #[error(
        "a policy cannot apply to {0:?}; allowed: queues, classic_queues, quorum_queues, streams, exchanges, all"
    )]
    ApplyTo(Box<str>),
    #[error("a policy cannot set '{0}': it is fixed when the queue is declared")]
    Fixed(&'static str),
    #[error(transparent)]
    Argument(#[from] ArgumentError),
    #[error(transparent)]
    Streams(#[from] Error),
    #[error("permission denied: {0}")]
    Denied(#[from] Denied),
}

impl PolicyError {
    /// Describes a policy error on one line. Removes the `x-` prefix from queue argument names, so that they match the policy's
    /// keys.
    pub fn explain(&self) -> String {
        let text = self.to_string();
        match self {
            Self::Pattern(pattern, cause) => {
                // Keep only the last line of a regex error: the earlier lines show the error's position.
                let cause = cause.to_string();
                let reason = cause
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                format!("invalid pattern {pattern:?}: {reason}")
            }
            Self::Argument(_) => {
                text.replacen("arg 'x-", "policy key '", 1)
                    .replacen("requires 'x-", "requires '", 1)
            }
            Self::Fixed(_) => text.replacen("'x-", "'", 1),
            _ => text,
        }
    }
}

/// A validated policy with its compiled pattern.
pub(crate) struct CompiledPolicy {
    pattern: Pattern,
    /// Restricts the policy to queues of this type.
    queue_type: Option<&'static str>,
    arguments: Arguments,
}

/// An account's policies for exchanges, by ascending priority.
pub(crate) struct ExchangePolicies(Vec<(Pattern, Policy)>);

impl ExchangePolicies {
    /// Returns `None` if no policy sets an alternate exchange.
    pub(crate) fn from_metadata(metadata: &Metadata) -> Option<Self> {
        let policies =
            parse_policies(metadata).filter(|policy| matches!(&*policy.apply_to, "exchanges" | "all"));
        let mut all: Vec<_> = policies
            .filter_map(|policy| Some((policy.validate().ok()?.pattern, policy)))
            .collect();
        all.sort_by_key(|(_, policy)| policy.priority);
        all.iter()
            .any(|(_, policy)| policy.definition.contains_key(ALTERNATE_EXCHANGE_KEY))
            .then_some(Self(all))
    }

    /// The policy that gives an exchange an alternate exchange, and the name of that.
    pub(crate) fn alternate(&self, exchange: &str) -> Option<(&Policy, &str)> {
        let (_, policy) = self.0.iter().rfind(|(pattern, _)| pattern.is_match(exchange))?;
        Some((policy, policy.definition.get(ALTERNATE_EXCHANGE_KEY)?.as_str()?))
    }
}

impl Policy {
    /// Whether the policy sends messages to an exchange.
    pub(crate) fn forwards(&self) -> bool {
        let is_route = |key: &String| key == ALTERNATE_EXCHANGE_KEY || key.starts_with("dead-letter-");
        self.definition.keys().any(is_route)
    }

    /// A digest of the policy's settings, for detecting a concurrent edit.
    pub fn version(&self) -> u64 {
        let settings = (&self.pattern, &self.apply_to, &self.definition, self.priority);
        version::digest(&[&serde_json::to_vec(&settings).unwrap_or_default()])
    }

    pub fn check(&self) -> Result<(), PolicyError> {
        self.validate().map(drop)
    }

    fn validate(&self) -> Result<CompiledPolicy, PolicyError> {
        if self.name.is_empty() {
            return Err(PolicyError::MissingName);
        }
        if &*self.name == DEFAULT_TYPE_KEY {
            return Err(PolicyError::ReservedName);
        }
        let pattern =
            Pattern::new(&self.pattern).map_err(|error| PolicyError::Pattern(self.pattern.clone(), error))?;
        let queue_type = match &*self.apply_to {
            "queues" | "exchanges" | "all" => None,
            "classic_queues" => Some("classic"),
            "quorum_queues" => Some("quorum"),
            "streams" => Some("stream"),
            other => return Err(PolicyError::ApplyTo(other.into())),
        };
        if self
            .definition
            .get(ALTERNATE_EXCHANGE_KEY)
            .is_some_and(|name| !name.is_string())
        {
            return Err(PolicyError::Alternate);
        }
        // Ignore RabbitMQ's `ha-` keys, because all queues are replicated.
        let queue_keys = self
            .definition
            .iter()
            .filter(|(name, _)| !name.starts_with("ha-") && !NON_ARGUMENT_KEYS.contains(&name.as_str()));
        let given = queue_keys.map(|(name, value)| (format!("x-{name}"), Value::from(value)));
        let arguments = Arguments::new_partial(given)?;
        arguments.check_retry_policy()?;
        if let Some((name, _)) = arguments
            .iter()
            .find(|(name, _)| IMMUTABLE_ARGUMENTS.contains(name))
        {
            return Err(PolicyError::Fixed(name));
        }
        Ok(CompiledPolicy {
            pattern,
            queue_type,
            arguments,
        })
    }
}

/// Parses the policies in the metadata of `$POLICIES`, in name order.
fn parse_policies(metadata: &Metadata) -> impl Iterator<Item = Policy> {
    // Users can edit stream metadata, so ignore invalid entries.
    metadata
        .values()
        .filter_map(|text| mainstem_text::json::from_slice::<Policy>(text.as_bytes()).ok())
}

/// The valid policies with their compiled rules.
pub(crate) fn compile(policies: &[Policy]) -> Vec<(&Policy, CompiledPolicy)> {
    policies
        .iter()
        .filter_map(|policy| Some((policy, policy.validate().ok()?)))
        .collect()
}

/// Applies the matching policy to a queue's stream configuration. Returns whether that changed it.
fn apply_policy(policies: &[Policy], queue: &str, config: &mut StreamConfig) -> bool {
    apply_rules(&compile(policies), queue, config)
}

pub(crate) fn apply_rules(
    rules: &[(&Policy, CompiledPolicy)],
    queue: &str,
    config: &mut StreamConfig,
) -> bool {
    let Some(own) = Arguments::from_metadata(&config.metadata) else {
        return false;
    };
    let queue_type = own.text("x-queue-type");
    let is_applicable = |policy: &Policy| {
        !delays::is_delay_queue_name(queue)
            && &*policy.apply_to != "exchanges"
            && policy.definition.keys().all(|key| own.supports_policy_key(key))
    };
    let matching = rules.iter().filter(|(policy, rule)| {
        let is_of_type = rule.queue_type.is_none() || rule.queue_type == queue_type.as_deref();
        is_of_type && is_applicable(policy) && rule.pattern.is_match(queue)
    });
    let chosen = matching.max_by_key(|(policy, _)| policy.priority);
    let mut metadata = config.metadata.clone();
    metadata.retain(|name, _| {
        ![APPLIED_POLICY_KEY, OWNER_KEY].contains(&&**name) && !name.starts_with(ARGUMENT_KEY_PREFIX)
    });
    if let Some((policy, rule)) = chosen {
        metadata.insert(APPLIED_POLICY_KEY.into(), policy.name.clone());
        metadata.extend(policy.owner.clone().map(|owner| (OWNER_KEY.into(), owner)));
        let policy_arguments = rule.arguments.iter();
        metadata.extend(policy_arguments.map(|(name, value)| {
            (
                format!("{ARGUMENT_KEY_PREFIX}{name}").into(),
                value.to_string().into(),
            )
        }));
    }
    if metadata == config.metadata {
        return false;
    }
    config.metadata = metadata;
    let unlimited = StreamConfig::default();
    (config.discard, config.max_msgs, config.max_bytes) =
        (unlimited.discard, unlimited.max_msgs, unlimited.max_bytes);
    if let Some(arguments) = Arguments::effective(&config.metadata) {
        arguments.apply_limits(config);
    }
    true
}

impl Arguments {
    /// The queue's declared arguments merged with its policy's. `None` for a queue created before arguments were supported.
    pub(crate) fn effective(metadata: &Metadata) -> Option<Self> {
        let own = Self::from_metadata(metadata)?;
        let policy_arguments = metadata
            .iter()
            .filter_map(|(name, text)| Some((name.strip_prefix(ARGUMENT_KEY_PREFIX)?, text)));
        // Earlier releases applied policies regardless of the queue's type.
        let policy_arguments = policy_arguments
            .filter(|(name, _)| *name != DELIVERY_LIMIT || own.supports_policy_key("delivery-limit"));
        let from_policy = Self::from_strings(policy_arguments.map(|(name, text)| (name, &**text)));
        let all = own.merge_policy(from_policy);
        let default = metadata
            .get(DEFAULT_DELIVERY_LIMIT.0)
            .filter(|_| all.get(DELIVERY_LIMIT).is_none());
        Some(all.merge_policy(Self::from_strings(
            default.map(|limit| (DELIVERY_LIMIT, &**limit)),
        )))
    }
}

/// The name of the policy applied to a queue.
pub fn applied_policy_name(metadata: &Metadata) -> Option<Box<str>> {
    metadata.get(APPLIED_POLICY_KEY).cloned()
}

/// The owner of the policy applied to a queue.
pub(crate) fn owner_of(metadata: &Metadata) -> Owners {
    Owners::of(metadata.get(OWNER_KEY).map(|owner| &**owner))
}

impl Queues {
    /// Sets the consumer timeout of queues that get none from an argument or a policy. 0 disables it.
    pub fn set_default_consumer_timeout(&self, timeout_ms: u64) {
        self.default_consumer_timeout_ms
            .store(timeout_ms, Ordering::Relaxed);
    }

    /// The time that a client may leave a message of the queue's `stream` unacknowledged; `None` if there is no limit.
    pub fn consumer_timeout(&self, account: &str, stream: &str) -> Option<Duration> {
        let config = self.streams().ok()?.config(account, stream)?;
        let timeout_ms = config
            .metadata
            .iter()
            .filter(|(name, _)| name.strip_prefix(ARGUMENT_KEY_PREFIX).unwrap_or(name) == CONSUMER_TIMEOUT)
            .filter_map(|(_, ms)| ms.parse().ok())
            .min()
            .unwrap_or_else(|| self.default_consumer_timeout_ms.load(Ordering::Relaxed));
        (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms))
    }

    /// An account's policies, from this node's metadata.
    pub fn policies(&self, account: &str) -> Vec<Policy> {
        let stored = self.stored_policies(account).into_iter();
        stored
            .map(|policy| Policy {
                owner: None,
                incarnation: None,
                ..policy
            })
            .collect()
    }

    /// Like [`policies`](Self::policies), but with their owners, which must not be shown.
    pub fn stored_policies(&self, account: &str) -> Vec<Policy> {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(account, POLICY_STREAM));
        metadata.iter().flat_map(parse_policies).collect()
    }

    /// Creates or replaces a policy, and reapplies policies to all queues.
    ///
    /// # Errors
    /// The policy is invalid, or cannot be stored now.
    #[crate::boxed]
    pub async fn set_policy(
        &self,
        principal: &Principal,
        policy: &Policy,
        expected: Option<u64>,
    ) -> Result<(), PolicyError> {
        permissions::change_policies(principal)?;
        let account = &principal.account().name;
        policy.validate()?;
        let policy = &Policy {
            owner: self.suspensions.access.route_grant(principal).map(Box::from),
            incarnation: self.policy_incarnation(account, &policy.name).await?,
            ..policy.clone()
        };
        // Strings and numbers always serialize.
        let text = serde_json::to_string(policy).unwrap_or_default();
        let stream = self
            .store_in_policy_stream(account, &policy.name, &text, expected)
            .await?;
        Ok(self.apply_policies_to_all(&stream).await?)
    }

    /// The incarnation of an existing policy, or a new one.
    async fn policy_incarnation(&self, account: &str, name: &str) -> Result<Option<u64>, Error> {
        let streams = self.streams()?;
        if streams.cluster().require_format_8().await?.is_none() {
            return Ok(None);
        }
        // Another node may have just created or removed the policy.
        streams.cluster().refresh().await?;
        let existing = self
            .stored_policies(account)
            .into_iter()
            .find(|policy| &*policy.name == name);
        Ok(existing.map_or(Some(streams.wall_ns()), |policy| policy.incarnation))
    }

    /// Sets one key in the metadata of the account's policy stream, which is created if necessary.
    pub(crate) async fn store_in_policy_stream(
        &self,
        account: &str,
        key: &str,
        text: &str,
        expected: Option<u64>,
    ) -> Result<StreamRef, Error> {
        let config = StreamConfig {
            name: POLICY_STREAM.into(),
            subjects: vec![POLICY_STREAM.into()],
            max_msgs: 1,
            ..StreamConfig::default()
        };
        let stream = self.streams()?.get_or_create(account, &config).await?;
        self.send_policy(&stream, key, Some(text), expected).await?;
        Ok(stream)
    }

    /// Asks the leader of the policy stream to store a key, or to remove it if `text` is `None`.
    async fn send_policy(
        &self,
        stream: &StreamRef,
        key: &str,
        text: Option<&str>,
        expected: Option<u64>,
    ) -> Result<(), Error> {
        let (command, text) = match (expected, text) {
            (None, text) => (QueueCommand::StorePolicy, text.map(str::to_owned)),
            (Some(version), None) => (QueueCommand::StorePolicyIf, Some(version.to_string())),
            (Some(version), Some(text)) => (QueueCommand::StorePolicyIf, Some(format!("{version} {text}"))),
        };
        let mut arguments = vec![key.as_bytes()];
        arguments.extend(text.as_deref().map(str::as_bytes));
        if !self.call_with(stream, command, &arguments).await?.is_empty() {
            return Err(version::MODIFIED);
        }
        Ok(())
    }

    /// Removes a policy and reapplies policies to all queues. Returns whether it existed.
    ///
    /// # Errors
    /// The policy stream or a queue is unavailable.
    #[crate::boxed]
    pub async fn remove_policy(
        &self,
        principal: &Principal,
        name: &str,
        expected: Option<u64>,
    ) -> Result<bool, PolicyError> {
        permissions::change_policies(principal)?;
        let account = &principal.account().name;
        let stream = match self.streams()?.look_up(account, POLICY_STREAM).await {
            Err(Error::StreamNotFound) => return Ok(false),
            found => found?,
        };
        if name == DEFAULT_TYPE_KEY {
            return Ok(false);
        }
        let existed = self.policies(account).iter().any(|policy| &*policy.name == name);
        self.send_policy(&stream, name, None, expected).await?;
        self.apply_policies_to_all(&stream).await?;
        Ok(existed)
    }

    /// Applies the matching policy to a new queue's `config`. Returns whether that changed it.
    pub(crate) fn apply_policy_to_new(&self, account: &str, queue: &str, config: &mut StreamConfig) -> bool {
        apply_policy(&self.stored_policies(account), queue, config)
    }

    async fn apply_policies_to_all(&self, policies: &StreamRef) -> Result<(), Error> {
        let streams = self.streams()?;
        let account = policies.account();
        // Every node routes by the exchange policies, so wait for all of them. This node also learns of all existing queues.
        streams.cluster().enforce(policies.id(), Instant::now()).await;
        let is_fresh = {
            // Waits for a local update that may still be applying the previous policies.
            let _guard = self.config_update_lock.lock().await;
            // Without a quorum, no queue is skipped: the commands below are retried.
            streams.cluster().refresh().await.is_ok()
        };
        let stored = self.stored_policies(account);
        let rules = compile(&stored);
        for name in streams
            .stream_names(account, Some("$QUEUE.>"), 0, usize::MAX)
            .items
        {
            tokio::task::coop::consume_budget().await;
            let applied = async {
                let queue = streams.find(account, &name)?;
                // A remote leader may have an update in flight, so it always gets the command.
                let is_current = is_fresh
                    && streams.cluster().leads_since(&queue).is_some()
                    && streams.config(account, &name).is_some_and(|config| {
                        !apply_rules(&rules, &names::name_of(&queue), &mut (*config).clone())
                    });
                if is_current {
                    return Ok(());
                }
                self.run_command(&queue, QueueCommand::ApplyPolicy).await
            };
            match applied.await {
                Ok(()) | Err(Error::StreamNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Applies the matching policy to a queue that this node leads.
    pub(crate) async fn apply_policy_on_leader(&self, account: &str, stream: &str) -> Result<(), Error> {
        let _guard = self.config_update_lock.lock().await;
        let streams = self.streams()?;
        // Another node may have just changed the policy.
        streams.cluster().refresh().await?;
        let found = streams.find(account, stream)?;
        let config = streams.config(account, stream).ok_or(Error::StreamNotFound)?;
        let mut config = (*config).clone();
        if apply_policy(
            &self.stored_policies(account),
            &names::name_of(&found),
            &mut config,
        ) {
            let next_seq = streams.reads().tail(account, stream, 1)?.last_seq() + 1;
            refine_limits(&mut config, next_seq);
            streams.update_stream(account, config, false).await?;
        }
        Ok(())
    }

    /// Stores a policy, or removes it if `text` is `None`. Runs on the leader of `$POLICIES`, which serializes the changes.
    pub(crate) async fn store_policy_on_leader(
        &self,
        account: &str,
        stream: &str,
        (name, text): (&str, Option<&str>),
        expected: Option<u64>,
    ) -> Result<(), Error> {
        let _guard = self.config_update_lock.lock().await;
        let streams = self.streams()?;
        streams.cluster().refresh().await?;
        let before = streams.definition(account, stream).ok_or(Error::StreamNotFound)?;
        let mut config = (*before.config).clone();
        // A command that is repeated after a leader change may find its own result.
        if config.metadata.get(name).map(|stored| &**stored) != text {
            version::check(expected, || {
                let stored = parse_policies(&config.metadata).find(|policy| &*policy.name == name);
                stored.map_or(version::ABSENT, |policy| policy.version())
            })?;
        }
        match text {
            Some(text) => config.metadata.insert(name.into(), text.into()),
            None => config.metadata.remove(name),
        };
        match streams
            .update_stream_if(account, config, version::stream(before.id, &before.config))
            .await
        {
            // Another leader has stored a policy meanwhile. The sender retries.
            Err(error) if error == version::MODIFIED => Err(Error::NotAvailable),
            updated => updated,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    fn policy(name: &str, pattern: &str, priority: i64, definition: Json) -> Policy {
        let policy =
            json!({ "name": name, "pattern": pattern, "priority": priority, "definition": definition });
        serde_json::from_value(policy).unwrap()
    }

    fn queue(given: &[(&str, &str)]) -> StreamConfig {
        let arguments = Arguments::from_headers(given.iter().copied())
            .unwrap()
            .unwrap_or_default();
        StreamConfig {
            metadata: arguments.to_metadata(),
            ..StreamConfig::default()
        }
    }

    fn value(config: &StreamConfig, name: &str) -> Option<Value> {
        Arguments::effective(&config.metadata).unwrap().get(name)
    }

    #[test]
    fn highest_priority_matching_policy_applies() {
        let policies = [
            policy("all", ".*", 0, json!({ "message-ttl": 5 })),
            policy(
                "orders",
                "^orders",
                1,
                json!({ "max-length": 7, "ha-mode": "all" }),
            ),
            policy("others", "^bills", 2, json!({ "max-length": 9 })),
        ];
        let mut config = queue(&[]);
        assert!(apply_policy(&policies, "orders.new", &mut config));
        assert_eq!(value(&config, "x-max-length"), Some(Value::Integer(7)));
        assert_eq!(value(&config, "x-message-ttl"), None);
        assert_eq!(applied_policy_name(&config.metadata).as_deref(), Some("orders"));
        assert!(
            !apply_policy(&policies, "orders.new", &mut config),
            "it has it already"
        );
        assert!(apply_policy(&[], "orders.new", &mut config));
        assert_eq!(config, queue(&[]));
    }

    #[test]
    fn declared_arguments_are_kept_and_the_smaller_limit_wins() {
        let policies = [policy(
            "p",
            "",
            0,
            json!({ "max-length": 7, "message-ttl": 9, "overflow": "reject-publish" }),
        )];
        let mut config = queue(&[("x-max-length", "9"), ("x-message-ttl", "5")]);
        let own = Arguments::from_metadata(&config.metadata).unwrap();
        assert!(apply_policy(&policies, "q", &mut config));
        assert_eq!(value(&config, "x-max-length"), Some(Value::Integer(7)));
        assert_eq!(value(&config, "x-message-ttl"), Some(Value::Integer(5)));
        assert_eq!(config.max_msgs, 7, "new messages are refused");
        // A redeclaration need not include the policy's arguments.
        assert_eq!(Arguments::from_metadata(&config.metadata), Some(own));
    }

    #[test]
    fn policies_skip_other_queue_types_and_delay_queues() {
        let policies = [policy(
            "p",
            "",
            0,
            json!({ "delivery-limit": 2, "message-ttl": 5 }),
        )];
        assert!(!apply_policy(&policies, "q", &mut queue(&[])));
        let mut quorum = queue(&[(QUEUE_TYPE, "quorum")]);
        assert!(!apply_policy(&policies, "amq.delay.1024", &mut quorum));
        assert_eq!(
            value(&quorum, DELIVERY_LIMIT),
            None,
            "older queues have no default"
        );
        assert!(apply_policy(&policies, "q", &mut quorum));
    }

    #[test]
    fn errors_describe_the_invalid_policy() {
        let refused = |policy: Policy| policy.validate().err().unwrap().to_string();
        assert!(refused(policy("p", "(", 0, json!({}))).starts_with("invalid pattern \"(\""));
        assert_eq!(
            refused(policy("p", "", 0, json!({ "new": 1 }))),
            "unknown arg 'x-new'"
        );
        assert_eq!(
            refused(policy("p", "", 0, json!({ "max-priority": 5 }))),
            "a policy cannot set 'x-max-priority': it is fixed when the queue is declared"
        );
        let for_users = Policy {
            apply_to: "users".into(),
            ..policy("p", "", 0, json!({}))
        };
        assert!(refused(for_users).starts_with("a policy cannot apply to \"users\""));
    }
}
