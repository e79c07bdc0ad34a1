//! Checks stored state against the configuration once at startup, and logs one warning with a count per kind of conflict.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_auth::Access;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_core::subject::MAX_TOKENS;
use mainstem_mqtt_store::admin::scan::{ScanPosition, StreamScan};
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::store::{InternalStream, MESSAGES, RETAINED, SESSIONS, Store, session_client_id};
use mainstem_streams::config::{Retention, StreamConfig};
use mainstem_streams::error::Error;
use mainstem_streams::{InfoOptions, LeaderLocation};

use crate::config::MqttConfig;
use crate::connection::in_process;
use crate::front::Front;

/// Time limit for waiting until the streams have leaders.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Counts of stored state that conflicts with the configuration, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Conflicts {
    /// Subscriptions that are no longer authorized, and the sessions that contain them.
    denied: u64,
    sessions_with_denied: u64,
    /// Subscriptions that exceed `mqtt.max_topic` or `mqtt.max_topic_levels`.
    oversized_filters: u64,
    /// Sessions with more subscriptions than `mqtt.max_subscriptions`.
    over_subscription_limit: u64,
    /// Sessions of deleted users.
    orphaned: u64,
    /// Sessions that this build cannot decode.
    unreadable: u64,
    /// Streams with limits that can discard messages before sessions receive them.
    streams_with_limits: u64,
    /// Streams with fewer than three replicas although the cluster has enough nodes.
    under_replicated: u64,
}

/// Waits for leader elections, then checks the streams that this node leads.
pub(crate) async fn check(front: Weak<Front>, store: Weak<Store>) {
    let deadline = tokio::time::Instant::now() + LEADER_TIMEOUT;
    loop {
        let Some(store) = store.upgrade() else { return };
        let is_leaderless = |account: &Arc<str>| {
            let streams = [&SESSIONS, &MESSAGES, &RETAINED];
            let locate = |stream: &&InternalStream| {
                store
                    .streams
                    .cluster()
                    .leader_location_by_name(account, stream.name)
            };
            streams
                .iter()
                .any(|stream| locate(stream) == Some(LeaderLocation::Unknown))
        };
        if !store.streams.accounts().iter().any(is_leaderless) || tokio::time::Instant::now() >= deadline {
            break;
        }
        drop(store);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let (Some(front), Some(store)) = (front.upgrade(), store.upgrade()) else {
        return;
    };
    match find_conflicts(&front, &store).await {
        Ok(conflicts) => conflicts.log_warnings(),
        Err(error) => tracing::debug!("failed to check stored MQTT sessions: {error}"),
    }
}

async fn find_conflicts(front: &Front, store: &Store) -> Result<Conflicts, Error> {
    let mut conflicts = Conflicts::default();
    for account in store.node.accounts.all().iter() {
        for stream in [&SESSIONS, &MESSAGES, &RETAINED] {
            conflicts.add_stream(store, account, stream).await?;
        }
    }
    let scan = StreamScan {
        store,
        stream: &SESSIONS,
        filters: vec!["*".to_owned()],
        account: None,
        leader_only: true,
    };
    let config = front.config.load_full();
    let mut from = Some(ScanPosition::default());
    while let Some(position) = from {
        let add = |account: &Arc<Account>, stored: &mainstem_streams::StoredMessage| {
            match Record::decode(&stored.payload) {
                Some(record) => {
                    let client_id = session_client_id(&stored.subject);
                    let owner = owner(&front.access, account, &record.user, client_id.as_deref());
                    conflicts.add_session(owner.as_ref(), &config, &record);
                }
                None => conflicts.unreadable += 1,
            }
            true
        };
        from = scan.scan_page(position, add).await?;
    }
    Ok(conflicts)
}

/// The principal that can resume a session of `user`, if it still exists.
fn owner(access: &Access, account: &Arc<Account>, user: &str, client_id: Option<&str>) -> Option<Principal> {
    if user == in_process::IN_PROCESS_USER {
        return Some(in_process::principal(Arc::clone(account)));
    }
    access
        .owner_principal(user, account, client_id)
        .filter(|owner| owner.owner().unwrap_or_default() == user)
}

impl Conflicts {
    async fn add_stream(
        &mut self,
        store: &Store,
        account: &Account,
        stream: &InternalStream,
    ) -> Result<(), Error> {
        if store
            .streams
            .cluster()
            .leader_location_by_name(&account.name, stream.name)
            != Some(LeaderLocation::Local)
        {
            return Ok(());
        }
        let info = store
            .streams
            .stream_info(&account.name, stream.name, &InfoOptions::default())
            .await?;
        self.streams_with_limits += u64::from(is_limited(&info.config));
        let is_large = store.node.connected_peers() >= 2;
        self.under_replicated += u64::from(is_large && info.config.num_replicas < 3);
        Ok(())
    }

    fn add_session(&mut self, owner: Option<&Principal>, config: &MqttConfig, record: &Record) {
        let Some(owner) = owner else {
            self.orphaned += 1;
            return;
        };
        self.over_subscription_limit += u64::from(record.subscriptions.len() > config.max_subscriptions);
        let mut denied = 0;
        for (filter, options) in &record.subscriptions {
            let levels = filter.split('/').count();
            if filter.len() > config.max_topic_bytes || levels > config.max_topic_levels.min(MAX_TOKENS) {
                self.oversized_filters += 1;
            }
            denied += u64::from(options.authorize(owner, filter).is_none());
        }
        self.denied += denied;
        self.sessions_with_denied += u64::from(denied > 0);
    }

    fn log_warnings(&self) {
        let warn = |count: u64, text: &str| {
            if count > 0 {
                tracing::warn!("stored MQTT state: {count} {text}");
            }
        };
        let sessions = self.sessions_with_denied;
        warn(
            self.denied,
            &format!(
                "subscriptions in {sessions} sessions are no longer authorized: they are removed when the clients reconnect"
            ),
        );
        warn(
            self.oversized_filters,
            "subscriptions exceed mqtt.max_topic or mqtt.max_topic_levels: they are kept",
        );
        warn(
            self.over_subscription_limit,
            "sessions exceed mqtt.max_subscriptions: existing subscriptions are kept, new ones are rejected",
        );
        warn(
            self.orphaned,
            "sessions belong to deleted users: they cannot be resumed, and hold messages until they expire",
        );
        warn(
            self.unreadable,
            "sessions were written by a newer version: their clients get a clean session",
        );
        warn(
            self.streams_with_limits,
            "streams have externally set limits: messages may be discarded before delivery to sessions",
        );
        warn(
            self.under_replicated,
            "streams have fewer than three replicas although enough nodes exist: run `nats stream edit NAME --replicas 3`",
        );
    }
}

/// Whether the stream has limits or restrictions that the frontend never sets.
fn is_limited(config: &StreamConfig) -> bool {
    config.max_msgs > 0
        || config.max_bytes > 0
        || config.max_age_ns > 0
        || config.max_msg_size > 0
        || config.retention != Retention::Limits
        || config.sealed
        || config.deny_delete
        || config.deny_purge
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;
    use mainstem_core::config::{AuthConfig, Credential, Permissions, SubjectPermission, UserConfig};

    use super::*;
    use mainstem_mqtt_store::subscription::Options;

    fn session(user: &str, filters: &[&str]) -> Record {
        let subscription = |filter: &&str| (Box::from(*filter), Options::default());
        Record {
            user: user.into(),
            subscriptions: filters.iter().map(subscription).collect(),
            ..Record::default()
        }
    }

    #[test]
    fn valid_state_has_no_conflicts() {
        let accounts = Accounts::default();
        let access = Access::start(&AuthConfig::default(), &accounts, 1).unwrap();
        let owner = owner(&access, &accounts.global(), "", Some("c"));
        let mut conflicts = Conflicts::default();
        conflicts.add_session(
            owner.as_ref(),
            &MqttConfig::default(),
            &session("", &["a/#", "+"]),
        );
        assert_eq!(conflicts, Conflicts::default());
        assert!(!is_limited(&StreamConfig::default()));
    }

    #[test]
    fn each_kind_of_conflict_is_counted() {
        let subscribe = SubjectPermission {
            allow: Some(vec!["own.%c".into()]),
            ..SubjectPermission::default()
        };
        let user = UserConfig {
            name: "u".into(),
            credential: Credential::Password("p".into()),
            account: "A".into(),
            permissions: Some(Arc::new(Permissions {
                subscribe,
                ..Permissions::default()
            })),
            allowed_connection_types: None,
            virtual_hosts: Vec::new(),
            rabbitmq_tags: Vec::new(),
            admin_role: None,
            quota: Default::default(),
        };
        let config = AuthConfig {
            users: vec![user],
            ..AuthConfig::default()
        };
        let accounts = Accounts::default();
        let access = Access::start(&config, &accounts, 1).unwrap();
        let owner = |user| owner(&access, &accounts.get_or_create("A"), user, Some("c"));
        let limits = MqttConfig {
            max_topic_levels: 2,
            max_subscriptions: 2,
            ..MqttConfig::default()
        };
        let mut conflicts = Conflicts::default();
        conflicts.add_session(
            owner("u").as_ref(),
            &limits,
            &session("u", &["own/c", "own/d", "a/b/c"]),
        );
        conflicts.add_session(owner("gone").as_ref(), &limits, &session("gone", &["own/c"]));
        let expected = Conflicts {
            denied: 2,
            sessions_with_denied: 1,
            oversized_filters: 1,
            over_subscription_limit: 1,
            orphaned: 1,
            ..Conflicts::default()
        };
        assert_eq!(conflicts, expected);
    }
}
