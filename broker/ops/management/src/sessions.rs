//! MQTT sessions: the connected clients of all nodes, and the stored sessions. Records are read only for one page.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::{Actor, Role};
use mainstem_core::reserved;
use mainstem_mqtt_store::admin::shown::{Shown, State};
use mainstem_mqtt_store::admin::{directory, kick};
use serde::{Deserialize, Serialize};

use crate::calls::{NodeCall, Survey};
use crate::connections::{Id, may_disconnect};
use crate::model::{ListQuery, MqttSession, MqttSubscription, Page};
use crate::paging::MAX_LIMIT;
use crate::{Result, Service};

const STREAM: &str = reserved::MQTT_SESSIONS;
/// Time budgets for counting backlogs: for a page of sessions, and for a single session.
const COUNTING: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

/// Sorted client IDs, each with whether it is connected.
#[derive(Default)]
pub(crate) struct Directory {
    names: Vec<(String, bool)>,
    missing: Vec<String>,
}

impl Service {
    pub async fn mqtt_sessions(
        &self,
        actor: &Actor,
        query: &ListQuery,
        connected: Option<bool>,
    ) -> Result<Page<MqttSession>> {
        query.key(&["name"])?;
        let (account, matcher, mut survey) = (&actor.account().name, query.matcher(), self.survey()?);
        let directory = self.session_directory(&mut survey, account).await;
        let mut names: Vec<_> = directory
            .names
            .iter()
            .filter(|(name, is)| connected.is_none_or(|wanted| wanted == *is) && matcher.matches(name))
            .collect();
        if query.is_descending() {
            names.reverse();
        }
        let (total, mut items) = (names.len(), Vec::new());
        for some in query.cut(names).chunks(MAX_LIMIT) {
            let call = Describe {
                account: account.clone(),
                names: some.iter().map(|(name, _)| name.clone()).collect(),
                in_full: false,
            };
            items.extend(call.gather(&mut survey).await);
        }
        let mut missing = [survey.missing, directory.missing.clone()].concat();
        missing.sort();
        missing.dedup();
        Ok(Page {
            items,
            total,
            missing,
        })
    }

    pub async fn mqtt_session(&self, actor: &Actor, name: &str) -> Result<MqttSession> {
        let (mut survey, call) = (
            self.survey()?,
            Describe {
                account: actor.account().name.clone(),
                names: vec![name.to_owned()],
                in_full: true,
            },
        );
        call.gather(&mut survey)
            .await
            .pop()
            .ok_or_else(|| survey.not_found("MQTT session", name))
    }

    /// Disconnects the client and discards its session. Its will is published.
    pub async fn delete_mqtt_session(&self, actor: &Actor, name: &str) -> Result<()> {
        let work = async {
            may_disconnect(actor.principal())?;
            let (account, mut survey) = (&actor.account().name, self.survey()?);
            let end = End {
                account: account.clone(),
                name: name.to_owned(),
                is_stored: false,
            };
            let mut was_there = survey.ask(&end).await.contains(&true);
            if let Ok(stream) = self.store()?.streams.find(account, STREAM) {
                was_there |= self
                    .ask_leader(
                        &stream,
                        &End {
                            is_stored: true,
                            ..end
                        },
                    )
                    .await?;
            }
            self.caches.sessions.forget(account);
            was_there
                .then_some(())
                .ok_or_else(|| survey.not_found("MQTT session", name))
        };
        actor
            .change(Role::Administrator, "mqtt_session.delete", name, work)
            .await
    }

    async fn session_directory(&self, survey: &mut Survey<'_>, account: &str) -> Arc<Directory> {
        if let Some(directory) = self.caches.sessions.get(account) {
            return directory;
        }
        let mut names = Vec::new();
        for (connected, stored) in survey
            .ask(&Ids {
                account: account.to_owned(),
            })
            .await
        {
            names.extend(
                connected
                    .into_iter()
                    .map(|name| (name, true))
                    .chain(stored.into_iter().map(|name| (name, false))),
            );
        }
        names.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.cmp(&one.1)));
        names.dedup_by(|later, first| later.0 == first.0);
        self.caches.sessions.offer(
            account,
            names.len(),
            Directory {
                names,
                missing: survey.missing.clone(),
            },
        )
    }
}

/// Returns the client IDs connected to a node, and those of the stored sessions if it is responsible for them.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Ids {
    account: String,
}

impl NodeCall for Ids {
    const NAME: &'static str = "sessions.ids";
    type Reply = (Vec<String>, Vec<String>);

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let account = service.node.accounts.get_or_create(&self.account);
        Ok((
            service.mqtt.connected_names(account.id).await,
            directory::stored(&*service.mqtt, &self.account).await?,
        ))
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Describe {
    account: String,
    names: Vec<String>,
    in_full: bool,
}

impl Describe {
    async fn gather(&self, survey: &mut Survey<'_>) -> Vec<MqttSession> {
        let mut found: Vec<_> = survey.ask(self).await.into_iter().flatten().collect();
        // Sort connected sessions last, so that their live state replaces the stored record.
        found.sort_by_key(|session| session.connected);
        let mut found: HashMap<_, _> = found
            .into_iter()
            .map(|session| (session.name.clone(), session))
            .collect();
        self.names.iter().filter_map(|name| found.remove(name)).collect()
    }
}

impl NodeCall for Describe {
    const NAME: &'static str = "sessions.describe";
    type Reply = Vec<MqttSession>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let account = service.node.accounts.get_or_create(&self.account);
        let found = directory::describe(
            &*service.mqtt,
            &account,
            &self.names,
            self.in_full,
            COUNTING[usize::from(self.in_full)],
        )
        .await?;
        Ok(found.into_iter().map(|shown| session(service, shown)).collect())
    }
}

fn session(service: &Service, shown: Shown) -> MqttSession {
    let (connected, subscriptions) = (
        shown.state == State::Connected,
        shown.subscriptions_list.into_iter().flatten(),
    );
    MqttSession {
        name: shown.client_id,
        connected,
        node: connected.then(|| service.node_name.clone()),
        connection: shown
            .connection
            .map(|number| Id(service.process, number).to_string()),
        user: shown.user,
        address: shown.address,
        version: shown.protocol.map(str::to_owned),
        since: shown.since,
        expiry_seconds: shown.expiry_s,
        will_topic: shown.will_topic,
        subscriptions: shown.subscriptions,
        inflight: shown.inflight,
        backlog: shown.waiting.map(|stored| stored + shown.queued as u64),
        subscription_list: subscriptions
            .map(|of| MqttSubscription {
                filter: of.filter,
                qos: of.qos,
            })
            .collect(),
    }
}

/// Ends a connected session, or removes a stored one. The reply says whether it existed.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct End {
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) is_stored: bool,
}

impl NodeCall for End {
    const NAME: &'static str = "sessions.end";
    type Reply = bool;

    async fn run(self, service: &Service) -> Result<bool> {
        let account = service.node.accounts.get_or_create(&self.account);
        service.caches.sessions.forget(&self.account);
        match (self.is_stored, service.mqtt.store()) {
            (false, _) => Ok(service.mqtt.cut(account.id, &self.name, true).await > 0),
            (true, Some(store)) => Ok(kick::forget(&store, &account, &self.name).await?),
            (true, None) => Ok(false),
        }
    }
}
