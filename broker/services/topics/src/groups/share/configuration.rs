//! Reading and changing a group's settings. Any node takes these requests, and forwards them to the coordinator.

use std::sync::Arc;

use mainstem_rpc::topics::{GroupSettingsChange, GroupSettingsRequest, GroupSettingsResponse, SettingChange};
use mainstem_streams::{Error, LeaderLocation};
use wire_kafka::ErrorCode;

use super::{check_name, dead_letters};
use crate::admin::Operation;
use crate::error::{Refused, plain, refused};
use crate::groups::{GroupEntry, offsets};
use crate::scope::Scope;
use crate::service::Topics;
use crate::settings::accepts_dead_letters;
use crate::settings::group::GroupSettings;

impl Scope<'_> {
    /// Whether the principal may change a group's settings. That needs an ACL or the right to update the offsets stream.
    pub fn may_configure_group(&self, group: &str) -> bool {
        self.check_group(group).is_ok()
            && self.may_administer_as(Operation::Update, offsets::STREAM, ("group", group), || true)
    }

    /// A group's settings. A group that does not exist has the defaults.
    #[crate::boxed]
    pub async fn group_settings(&self, group: &str) -> Result<GroupSettings, Refused> {
        self.authorize_group(group).map_err(plain)?;
        let response = self.ask_coordinator(Some(group), None).await?;
        Ok(response.settings.unwrap_or_default().into())
    }

    /// The names of the groups that have settings, and that the principal may use.
    #[crate::boxed]
    pub async fn configured_groups(&self) -> Result<Vec<String>, Refused> {
        let mut groups = self.ask_coordinator(None, None).await?.groups;
        groups.retain(|group| self.authorize_group(group).is_ok());
        Ok(groups)
    }

    /// The names of the groups that send dead letters to a topic, and that the principal may use.
    #[crate::boxed]
    pub async fn dead_letter_groups(&self, topic: &str) -> Result<Vec<String>, Refused> {
        let mut groups = Vec::new();
        if self
            .topic(topic)
            .is_some_and(|topic| accepts_dead_letters(&topic.config))
        {
            for group in self.configured_groups().await? {
                if self.group_settings(&group).await?.dead_letter_topic() == Some(topic) {
                    groups.push(group);
                }
            }
        }
        Ok(groups)
    }

    /// Changes a group's settings, also before the group exists. `None` restores a default, and so does `replaces_all` for the
    /// settings that are not listed.
    #[crate::boxed]
    pub async fn configure_group(
        &self,
        group: &str,
        settings: Vec<(String, Option<String>)>,
        replaces_all: bool,
        validate_only: bool,
    ) -> Result<(), Refused> {
        let owner = self.store.routes.access.route_grant(self.principal);
        if !self.may_configure_group(group) || (self.principal.is_restricted() && owner.is_none()) {
            return Err(plain(ErrorCode::GROUP_AUTHORIZATION_FAILED));
        }
        check_name(group)?;
        let streams = &self.store.streams;
        offsets::get_or_create_stream(streams, self.account())
            .await
            .map_err(refused)?;
        let settings = settings
            .into_iter()
            .map(|(name, value)| SettingChange { name, value });
        let change = GroupSettingsChange {
            settings: settings.collect(),
            replaces_all,
            validate_only,
            owner,
        };
        self.ask_coordinator(Some(group), Some(change)).await.map(drop)
    }

    async fn ask_coordinator(
        &self,
        group: Option<&str>,
        change: Option<GroupSettingsChange>,
    ) -> Result<GroupSettingsResponse, Refused> {
        let cluster = self.store.streams.cluster();
        let stream = match self.store.streams.look_up(self.account(), offsets::STREAM).await {
            Ok(stream) => stream,
            Err(Error::StreamNotFound) if change.is_none() => return Ok(GroupSettingsResponse::default()),
            Err(error) => return Err(refused(error)),
        };
        let request = GroupSettingsRequest {
            account: self.account().to_owned(),
            group: group.map(str::to_owned),
            change,
        };
        // Requests are idempotent. A further attempt follows a coordinator that has just moved.
        for _ in 0..3 {
            let response = match cluster.await_leader_location(&stream).await {
                LeaderLocation::Local => respond(self.store, &request).await,
                LeaderLocation::Remote(node) => {
                    let response = cluster.call(node, &request).await;
                    response
                        .inspect_err(|_| cluster.forget_leader(self.account(), offsets::STREAM, node))
                        .ok()
                }
                LeaderLocation::Unknown => break,
            };
            match response {
                Some(response) if response.error == 0 => return Ok(response),
                Some(response) => return Err((ErrorCode(response.error as i16), response.reason)),
                None => {}
            }
        }
        let reason = "the group coordinator is not available";
        Err((ErrorCode::COORDINATOR_NOT_AVAILABLE, reason.to_owned()))
    }
}

pub(crate) async fn serve(
    store: Arc<Topics>,
    request: GroupSettingsRequest,
) -> Option<GroupSettingsResponse> {
    respond(&store, &request).await
}

/// Handles a request on the coordinator. `None` if this node is not the coordinator.
#[crate::boxed]
async fn respond(store: &Topics, request: &GroupSettingsRequest) -> Option<GroupSettingsResponse> {
    let mut response = GroupSettingsResponse::default();
    let Some(group) = &request.group else {
        store.load_groups(&request.account).await.ok()?;
        for entry in store.loaded_groups(&request.account) {
            if !entry.members().settings.values.is_empty() {
                response.groups.push(entry.name.clone());
            }
        }
        response.groups.sort_unstable();
        return Some(response);
    };
    let settings = async {
        let entry = store.group(&request.account, group).await.map_err(plain)?;
        if let Some(change) = &request.change {
            entry.change_settings(store, change).await?;
        }
        store
            .confirm_leadership(&request.account, entry.leadership)
            .await
            .map_err(plain)?;
        Ok::<_, Refused>(entry.members().settings.clone())
    };
    match settings.await {
        Ok(settings) => response.settings = Some(settings.into()),
        Err((ErrorCode::NOT_COORDINATOR, _)) => return None,
        Err((error, reason)) => (response.error, response.reason) = (error.0.into(), reason),
    }
    Some(response)
}

impl GroupEntry {
    async fn change_settings(&self, store: &Topics, change: &GroupSettingsChange) -> Result<(), Refused> {
        let guard = self.offsets.lock().await;
        let before = self.members().settings.clone();
        let mut settings = before
            .changed_by(change)
            .map_err(|reason| (ErrorCode::INVALID_CONFIG, reason))?;
        if settings.dead_letter_topic().is_some() && GroupSettings::touches_dead_letters(change) {
            // Another node may just have created the topic.
            store.streams.cluster().refresh().await.map_err(refused)?;
            let topic = dead_letters::destination(store, self.stream.account(), &settings)?.topic;
            if let Some(share) = &self.members().share
                && share.topics.contains_key(&topic.id)
            {
                return Err((ErrorCode::INVALID_CONFIG, dead_letters::cycle_reason(&topic.name)));
            }
        }
        if change.validate_only {
            return Ok(());
        }
        if settings.values.is_empty() {
            settings.incarnation = 0;
        } else if before.values.is_empty()
            && store
                .streams
                .cluster()
                .require_format_8()
                .await
                .map_err(refused)?
                .is_some()
        {
            settings.incarnation = rand::random();
        }
        store
            .reserve_group_memory(self, settings.bytes())
            .map_err(|error| {
                (
                    error,
                    "the account's groups have reached their memory limit".to_owned(),
                )
            })?;
        self.set_settings(settings);
        if let Err(refusal) = self.save_or_fail(store).await {
            self.set_settings(before);
            return Err(refusal);
        }
        drop(guard);
        self.configure_consumers(store).await;
        Ok(())
    }

    fn set_settings(&self, settings: GroupSettings) {
        let members = &mut *self.members();
        members.settings = settings;
        members.is_changed = true;
        if let Some(share) = &mut members.share {
            share.configured.clear();
        }
    }
}
