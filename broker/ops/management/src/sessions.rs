//! MQTT sessions: the connected clients of all nodes, and the stored sessions. Full session records are read only for the
//! requested page.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_core::reserved;
use mainstem_mqtt_store::admin::client_info::{ClientInfo, State};
use mainstem_mqtt_store::admin::{directory, kick};
use serde::{Deserialize, Serialize};

use crate::calls::{ClusterQuery, NodeCall};
use crate::connections::{ClusterConnectionId, may_disconnect};
use crate::model::paging::MAX_LIMIT;
use crate::model::{ListQuery, MqttSession, MqttSubscription, Page};
use crate::session_backlogs::CountBacklogs;
use crate::{Kind, Result, Service};

const SESSIONS_STREAM: &str = reserved::MQTT_SESSIONS;
/// Time budgets for counting backlogs: for a page of sessions, and for a single session.
const BACKLOG_COUNT_BUDGETS: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// Sorted client IDs, each with whether it is connected.
#[derive(Default)]
pub(crate) struct SessionDirectory {
    names: Vec<(String, bool)>,
    /// If the names are sorted by backlog, the backlogs other than 0.
    backlogs: HashMap<String, u64>,
    missing: Vec<String>,
}

impl Service {
    pub async fn mqtt_sessions(
        &self,
        actor: &Actor,
        query: &ListQuery,
        connected: Option<bool>,
    ) -> Result<Page<MqttSession>> {
        actor.require(Role::Viewer)?;
        let by_backlog = query.sort_key(&["name", "backlog"])? == "backlog";
        let account = &actor.account().name;
        let matcher = query.matcher();
        let mut cluster = self.cluster_query()?;
        let directory = if by_backlog {
            self.sessions_by_backlog(&mut cluster, account).await?
        } else {
            self.session_directory(&mut cluster, account).await?
        };
        let mut names: Vec<_> = directory
            .names
            .iter()
            .filter(|(name, is_connected)| {
                connected.is_none_or(|wanted| wanted == *is_connected) && matcher.matches(name)
            })
            .collect();
        if query.is_descending() {
            names.reverse();
        }
        let total = names.len();
        let mut items = Vec::new();
        for batch in query.take_page(names).chunks(MAX_LIMIT) {
            let call = DescribeSessions {
                account: account.clone(),
                names: batch.iter().map(|(name, _)| name.clone()).collect(),
                in_full: false,
            };
            items.extend(call.gather(&mut cluster).await);
        }
        if by_backlog {
            for session in &mut items {
                session.backlog = session.backlog.or(directory.backlogs.get(&session.name).copied());
            }
            items.sort_by(|one, other| query.apply_direction(one.backlog.cmp(&other.backlog)));
        }
        let mut missing = [cluster.missing, directory.missing.clone()].concat();
        missing.sort();
        missing.dedup();
        Ok(Page {
            items,
            total,
            missing,
        })
    }

    pub async fn mqtt_session(&self, actor: &Actor, name: &str) -> Result<MqttSession> {
        actor.require(Role::Viewer)?;
        let mut cluster = self.cluster_query()?;
        let call = DescribeSessions {
            account: actor.account().name.clone(),
            names: vec![name.to_owned()],
            in_full: true,
        };
        call.gather(&mut cluster)
            .await
            .pop()
            .ok_or_else(|| cluster.not_found("MQTT session", name))
    }

    /// Disconnects the client and discards its session. Its will is published.
    pub async fn delete_mqtt_session(&self, actor: &Actor, name: &str) -> Result<()> {
        let work = async {
            may_disconnect(actor.principal())?;
            let account = &actor.account().name;
            let mut cluster = self.cluster_query()?;
            let end = EndSession {
                account: account.clone(),
                name: name.to_owned(),
                is_stored: false,
            };
            let mut existed = cluster.call_all(&end).await.contains(&true);
            if let Ok(stream) = self.store()?.streams.find(account, SESSIONS_STREAM) {
                existed |= self
                    .call_leader(
                        &stream,
                        &EndSession {
                            is_stored: true,
                            ..end
                        },
                    )
                    .await?;
            }
            self.caches.sessions.invalidate(account);
            self.caches.sessions_by_backlog.invalidate(account);
            existed
                .then_some(())
                .ok_or_else(|| cluster.not_found("MQTT session", name))
        };
        actor
            .change(Role::Administrator, "mqtt_session.delete", name, work)
            .await
    }

    async fn session_directory(
        &self,
        cluster: &mut ClusterQuery<'_>,
        account: &str,
    ) -> Result<Arc<SessionDirectory>> {
        if let Some(directory) = self.caches.sessions.get(account) {
            return Ok(directory);
        }
        let mut call = ListSessionIds {
            account: account.to_owned(),
            must_lead: false,
        };
        let mut replies = cluster.call_all(&call).await;
        // During an election, no node returns the stored sessions although none is missing.
        if cluster.missing.is_empty()
            && replies.iter().all(|(_, stored)| stored.is_empty())
            && let Ok(stream) = self.store()?.streams.find(account, SESSIONS_STREAM)
        {
            call.must_lead = true;
            replies.push(self.call_leader(&stream, &call).await?);
        }
        let mut names = Vec::new();
        for (connected, stored) in replies {
            names.extend(
                connected
                    .into_iter()
                    .map(|name| (name, true))
                    .chain(stored.into_iter().map(|name| (name, false))),
            );
        }
        names.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.cmp(&one.1)));
        names.dedup_by(|later, first| later.0 == first.0);
        let count = names.len();
        let directory = SessionDirectory {
            names,
            backlogs: HashMap::new(),
            missing: cluster.missing.clone(),
        };
        Ok(self.caches.sessions.insert_if_large(account, count, directory))
    }

    /// The directory in ascending order of backlog.
    async fn sessions_by_backlog(
        &self,
        cluster: &mut ClusterQuery<'_>,
        account: &str,
    ) -> Result<Arc<SessionDirectory>> {
        let cache = &self.caches.sessions_by_backlog;
        if let Some(directory) = cache.get(account) {
            return Ok(directory);
        }
        let directory = self.session_directory(cluster, account).await?;
        let call = CountBacklogs {
            account: account.to_owned(),
        };
        let mut backlogs = HashMap::new();
        for counted in cluster.call_all(&call).await {
            let counted = counted
                .ok_or_else(|| Kind::Unavailable.with("the backlogs are still being counted: try again"))?;
            for (counts, is_connected) in [(counted.connected, true), (counted.stored, false)] {
                backlogs.extend(counts.into_iter().filter(|(name, _)| {
                    let found = directory.names.binary_search_by(|(known, _)| known.cmp(name));
                    found.is_ok_and(|at| directory.names[at].1 == is_connected)
                }));
            }
        }
        // Reverse the names first, so that a descending sort lists sessions with equal backlogs in name order.
        let mut names: Vec<_> = directory.names.iter().rev().cloned().collect();
        names.sort_by_cached_key(|(name, _)| backlogs.get(name).copied());
        let sorted = SessionDirectory {
            names,
            backlogs,
            missing: [&cluster.missing[..], &directory.missing[..]].concat(),
        };
        Ok(cache.insert_if_large(account, directory.names.len(), sorted))
    }
}

/// Node call that returns the IDs of the node's connected clients and, if the node is responsible for stored sessions, their
/// IDs.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListSessionIds {
    account: String,
    #[serde(default)]
    must_lead: bool,
}

impl NodeCall for ListSessionIds {
    const NAME: &'static str = "sessions.ids";
    type Reply = (Vec<String>, Vec<String>);

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let account = service.node.accounts.get_or_create(&self.account);
        let read = async { Ok(directory::stored_session_names(&*service.mqtt, &self.account).await?) };
        let stored = if self.must_lead {
            service.as_leader(&self.account, SESSIONS_STREAM, read).await?
        } else {
            read.await?
        };
        Ok((service.mqtt.connected_names(account.id).await, stored))
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct DescribeSessions {
    account: String,
    names: Vec<String>,
    in_full: bool,
}

impl DescribeSessions {
    async fn gather(&self, cluster: &mut ClusterQuery<'_>) -> Vec<MqttSession> {
        let mut found: Vec<_> = cluster.call_all(self).await.into_iter().flatten().collect();
        // Sort connected sessions last, so that their live state replaces the stored record.
        found.sort_by_key(|session| session.connected);
        let mut found: HashMap<_, _> = found
            .into_iter()
            .map(|session| (session.name.clone(), session))
            .collect();
        self.names.iter().filter_map(|name| found.remove(name)).collect()
    }
}

impl NodeCall for DescribeSessions {
    const NAME: &'static str = "sessions.describe";
    type Reply = Vec<MqttSession>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let account = service.node.accounts.get_or_create(&self.account);
        let found = directory::describe(
            &*service.mqtt,
            &account,
            &self.names,
            self.in_full,
            BACKLOG_COUNT_BUDGETS[usize::from(self.in_full)],
        )
        .await?;
        Ok(found.into_iter().map(|client| session(service, client)).collect())
    }
}

fn session(service: &Service, client: ClientInfo) -> MqttSession {
    let connected = client.state == State::Connected;
    let subscriptions = client.subscriptions_list.into_iter().flatten();
    MqttSession {
        name: client.client_id,
        connected,
        node: connected.then(|| service.node_name.clone()),
        connection: client
            .connection
            .map(|number| ClusterConnectionId(service.process_id, number).to_string()),
        user: client.user,
        address: client.address,
        version: client.protocol,
        since: client.since,
        expiry_seconds: client.expiry_s,
        will_topic: client.will_topic,
        subscriptions: client.subscriptions,
        inflight: client.inflight,
        backlog: client.waiting.map(|stored| stored + client.queued as u64),
        subscription_list: subscriptions
            .map(|subscription| MqttSubscription {
                filter: subscription.filter,
                qos: subscription.qos,
            })
            .collect(),
    }
}

/// Node call that ends a connected session or, with `is_stored`, removes a stored one. The reply says whether it existed.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct EndSession {
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) is_stored: bool,
}

impl NodeCall for EndSession {
    const NAME: &'static str = "sessions.end";
    type Reply = bool;

    async fn run(self, service: &Service) -> Result<bool> {
        let account = service.node.accounts.get_or_create(&self.account);
        service.caches.sessions.invalidate(&self.account);
        service.caches.sessions_by_backlog.invalidate(&self.account);
        match (self.is_stored, service.mqtt.store()) {
            (false, _) => Ok(service.mqtt.disconnect(account.id, &self.name, true).await > 0),
            (true, Some(store)) => Ok(kick::delete_session(&store, &account, &self.name).await?),
            (true, None) => Ok(false),
        }
    }
}
