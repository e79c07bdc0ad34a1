//! Advisories about leaders, quorums and nodes. The system account receives all of them.

use mainstem_streams::{ClusterEvent, StreamRef};
use serde_json::{Value, json};

use super::{PREFIX, encode_body};
use crate::JetStream;
use crate::json::info::ClusterInfo;

impl JetStream {
    pub(crate) fn announce(&self, event: ClusterEvent<'_>) {
        let front = &self.front;
        let cluster = self.front.cluster().unwrap_or_default();
        match event {
            ClusterEvent::Leadership {
                stream,
                consumer,
                group,
            } => self.announce_leadership(stream, consumer, group),
            ClusterEvent::MetadataLeader => {
                self.advise_system_account("DOMAIN.LEADER_ELECTED", "domain_leader_elected", || {
                    let replicas = self.metadata_replicas();
                    json!({"leader": front.server_name(), "replicas": replicas, "cluster": cluster})
                });
            }
            ClusterEvent::DiskFull => {
                self.advise_system_account("SERVER.OUT_OF_STORAGE", "server_out_of_space", || {
                    let server = front.server_name();
                    json!({"server": server, "server_id": front.server_id, "cluster": cluster})
                });
            }
        }
    }

    /// Publishes the `SERVER.REMOVED` advisory. `node` is the name or ID that the operator gave.
    pub(crate) fn announce_removal(&self, node: &str) {
        self.advise_system_account(
            "SERVER.REMOVED",
            "server_removed",
            || json!({"server": node, "server_id": node, "cluster": self.front.cluster()}),
        );
    }

    pub(crate) fn announce_api_limit(&self, dropped: u64) {
        self.advise_system_account(
            "API.LIMIT_REACHED",
            "api_limit_reached",
            || json!({"server": self.front.server_name(), "dropped": dropped}),
        );
    }

    fn announce_leadership(
        &self,
        stream: &StreamRef,
        consumer: Option<&str>,
        group: &mainstem_streams::ClusterInfo,
    ) {
        let account: &str = stream.account();
        let name: &str = stream.name();
        let (subject, kind) = match (consumer, &group.leader) {
            (None, Some(_)) => (format!("STREAM.LEADER_ELECTED.{name}"), "stream_leader_elected"),
            (None, None) => (format!("STREAM.QUORUM_LOST.{name}"), "stream_quorum_lost"),
            (Some(consumer), Some(_)) => (
                format!("CONSUMER.LEADER_ELECTED.{name}.{consumer}"),
                "consumer_leader_elected",
            ),
            (Some(consumer), None) => (
                format!("CONSUMER.QUORUM_LOST.{name}.{consumer}"),
                "consumer_quorum_lost",
            ),
        };
        let fields = |account: Option<&str>| {
            let mut fields = json!({"stream": name, "replicas": ClusterInfo::from(group.clone()).replicas});
            for (key, value) in [
                ("account", account),
                ("consumer", consumer),
                ("leader", group.leader.as_deref()),
            ] {
                if let Some(value) = value {
                    fields[key] = value.into();
                }
            }
            fields
        };
        self.advise_account(account, &subject, kind, || fields(None));
        self.advise_system_account(&subject, kind, || fields(Some(account)));
    }

    fn advise_system_account(&self, subject: &str, kind: &str, fields: impl FnOnce() -> Value) {
        self.advise_account(&self.front.system_account, subject, kind, fields);
    }

    fn advise_account(&self, account: &str, subject: &str, kind: &str, fields: impl FnOnce() -> Value) {
        let body = || encode_body(kind, fields(), self.advisory_origin());
        self.publish_advisory(&self.account(account), &format!("{PREFIX}.{subject}"), body);
    }
}
