//! Checks stored state against the configuration once at startup, and logs one warning with a count per kind of conflict.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::auth::{Access, Principal};
use mainstem_core::subject::MAX_TOKENS;
use mainstem_mqtt_store::admin::stored::{Mark, Walk};
use mainstem_mqtt_store::record::Record;
use mainstem_mqtt_store::store::{Kept, MESSAGES, RETAINED, SESSIONS, Store, session_client_id};
use mainstem_streams::config::{Retention, StreamConfig};
use mainstem_streams::error::Error;
use mainstem_streams::{InfoOptions, Place};

use crate::config::MqttConfig;
use crate::connection::in_process;
use crate::front::Front;

/// Time limit for waiting until the streams have leaders.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

/// Counts of stored state that conflicts with the configuration, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Misfits {
    /// Subscriptions that are no longer authorized, and the sessions that contain them.
    denied: u64,
    sessions_with_denied: u64,
    /// Subscriptions that exceed `mqtt.max_topic` or `mqtt.max_topic_levels`.
    too_long: u64,
    /// Sessions with more subscriptions than `mqtt.max_subscriptions`.
    too_many: u64,
    /// Sessions of deleted users.
    nobodys: u64,
    /// Sessions that this build cannot decode.
    unreadable: u64,
    /// Streams with limits that can discard messages before sessions receive them.
    limited: u64,
    /// Streams with fewer than three replicas although the cluster has enough nodes.
    alone: u64,
}

/// Waits for leader elections, then checks the streams that this node leads.
pub(crate) async fn check(front: Weak<Front>, store: Weak<Store>) {
    let until = tokio::time::Instant::now() + PATIENCE;
    loop {
        let Some(store) = store.upgrade() else { return };
        let is_open = |account: &Arc<str>| {
            let streams = [&SESSIONS, &MESSAGES, &RETAINED];
            let place = |kept: &&Kept| store.streams.place(account, kept.name);
            streams.iter().any(|kept| place(kept) == Some(Place::Nowhere))
        };
        if !store.streams.accounts().iter().any(is_open) || tokio::time::Instant::now() >= until {
            break;
        }
        drop(store);
        tokio::time::sleep(PAUSE).await;
    }
    let (Some(front), Some(store)) = (front.upgrade(), store.upgrade()) else {
        return;
    };
    match misfits(&front, &store).await {
        Ok(misfits) => misfits.say(),
        Err(error) => tracing::debug!("failed to check stored MQTT sessions: {error}"),
    }
}

async fn misfits(front: &Front, store: &Store) -> Result<Misfits, Error> {
    let mut misfits = Misfits::default();
    for account in store.node.accounts.all().iter() {
        for kept in [&SESSIONS, &MESSAGES, &RETAINED] {
            misfits.add_stream(store, account, kept).await?;
        }
    }
    let walk = Walk {
        store,
        stream: &SESSIONS,
        filters: vec!["*".to_owned()],
        account: None,
        leads: true,
    };
    let config = front.config.load_full();
    let mut from = Some(Mark::default());
    while let Some(mark) = from {
        let add = |account: &Arc<Account>, stored: &mainstem_streams::StoredMessage| {
            match Record::decode(&stored.payload) {
                Some(record) => {
                    let client_id = session_client_id(&stored.subject);
                    let owner = owner(&front.access, account, &record.user, client_id.as_deref());
                    misfits.add_session(owner.as_ref(), &config, &record);
                }
                None => misfits.unreadable += 1,
            }
            true
        };
        from = walk.page(mark, add).await?;
    }
    Ok(misfits)
}

/// The principal that can resume a session of `user`, if it still exists.
fn owner(access: &Access, account: &Arc<Account>, user: &str, client_id: Option<&str>) -> Option<Principal> {
    if user == in_process::USER {
        return Some(in_process::principal(Arc::clone(account)));
    }
    access
        .owner(user, account, client_id)
        .filter(|owner| owner.user().unwrap_or_default() == user)
}

impl Misfits {
    async fn add_stream(&mut self, store: &Store, account: &Account, kept: &Kept) -> Result<(), Error> {
        if store.streams.place(&account.name, kept.name) != Some(Place::Here) {
            return Ok(());
        }
        let info = store
            .streams
            .stream_info(&account.name, kept.name, &InfoOptions::default())
            .await?;
        self.limited += u64::from(is_limited(&info.config));
        let is_large = store.node.connected_peers() >= 2;
        self.alone += u64::from(is_large && info.config.num_replicas < 3);
        Ok(())
    }

    fn add_session(&mut self, owner: Option<&Principal>, config: &MqttConfig, record: &Record) {
        let Some(owner) = owner else {
            self.nobodys += 1;
            return;
        };
        self.too_many += u64::from(record.subscriptions.len() > config.max_subscriptions);
        let mut denied = 0;
        for (filter, options) in &record.subscriptions {
            let levels = filter.split('/').count();
            if filter.len() > config.max_topic_bytes || levels > config.max_topic_levels.min(MAX_TOKENS) {
                self.too_long += 1;
            }
            denied += u64::from(options.authorize(owner, filter).is_none());
        }
        self.denied += denied;
        self.sessions_with_denied += u64::from(denied > 0);
    }

    fn say(&self) {
        let warn = |count: u64, text: &str| {
            if count > 0 {
                tracing::warn!("stored MQTT state: {count} {text}");
            }
        };
        let of = self.sessions_with_denied;
        warn(
            self.denied,
            &format!(
                "subscriptions in {of} sessions are no longer authorized: they are removed when the clients reconnect"
            ),
        );
        warn(
            self.too_long,
            "subscriptions exceed mqtt.max_topic or mqtt.max_topic_levels: they are kept",
        );
        warn(
            self.too_many,
            "sessions exceed mqtt.max_subscriptions: existing subscriptions are kept, new ones are rejected",
        );
        warn(
            self.nobodys,
            "sessions belong to deleted users: they cannot be resumed, and hold messages until they expire",
        );
        warn(
            self.unreadable,
            "sessions were written by a newer version: their clients get a clean session",
        );
        warn(
            self.limited,
            "streams have externally set limits: messages may be discarded before delivery to sessions",
        );
        warn(
            self.alone,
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
    fn what_fits_is_not_counted() {
        let accounts = Accounts::default();
        let access = Access::start(&AuthConfig::default(), &accounts, 1).unwrap();
        let owner = owner(&access, &accounts.global(), "", Some("c"));
        let mut misfits = Misfits::default();
        misfits.add_session(
            owner.as_ref(),
            &MqttConfig::default(),
            &session("", &["a/#", "+"]),
        );
        assert_eq!(misfits, Misfits::default());
        assert!(!is_limited(&StreamConfig::default()));
    }

    #[test]
    fn each_kind_is_counted() {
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
            admin_role: None,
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
        let mut misfits = Misfits::default();
        misfits.add_session(
            owner("u").as_ref(),
            &limits,
            &session("u", &["own/c", "own/d", "a/b/c"]),
        );
        misfits.add_session(owner("gone").as_ref(), &limits, &session("gone", &["own/c"]));
        let wanted = Misfits {
            denied: 2,
            sessions_with_denied: 1,
            too_long: 1,
            too_many: 1,
            nobodys: 1,
            ..Misfits::default()
        };
        assert_eq!(misfits, wanted);
    }
}
