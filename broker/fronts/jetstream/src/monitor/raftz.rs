//! `/raftz`: the Raft groups that have a replica on this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_monitoring::{Reply, Request};
use mainstem_streams::{DiskUsage, GroupInfo, GroupUsage, Member, UnavailableGroup};
use serde::Serialize;

use crate::JetStream;

/// nats-server's name for the metadata group.
const METADATA_GROUP_NAME: &str = "_meta_";

/// Groups by account and name. A group holds streams of several accounts, so it is listed under the requested account, or else
/// the system account.
type Raftz = BTreeMap<String, BTreeMap<String, RaftGroup>>;

#[derive(Clone, Debug, PartialEq, Serialize)]
struct RaftGroup {
    id: String,
    state: &'static str,
    size: usize,
    quorum_needed: usize,
    committed: u64,
    applied: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<String>,
    ever_had_leader: bool,
    term: u64,
    pindex: u64,
    /// Number of streams in the group.
    streams: usize,
    peers: BTreeMap<String, RaftPeer>,
    /// This node's storage. Set only for the metadata group, like `unavailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskUsage>,
    /// The groups that hold streams and cannot serve them, by name, including those without a replica here.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unavailable: BTreeMap<String, Unavailable>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct Unavailable {
    streams: usize,
    /// The account and name of the group's streams. The list may be truncated.
    stream_names: Vec<(String, String)>,
    /// Includes this node if it has a replica.
    peers: BTreeMap<String, RaftPeer>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct RaftPeer {
    name: Box<str>,
    known: bool,
    /// Whether this node is connected to the peer.
    connected: bool,
    /// Number of committed entries that the peer lacks. Known only on the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    lag: Option<u64>,
}

pub(super) async fn serve(jetstream: Arc<JetStream>, request: Request) -> Reply {
    let Some(streams) = jetstream.streams().filter(|streams| streams.is_clustered()) else {
        return Reply::error(404, "No Raft nodes registered");
    };
    let usage = streams.cluster().group_usage();
    let account = request.query.get("acc");
    let name = request.query.get("group");
    let groups = streams.cluster().groups();
    let shown = groups
        .iter()
        .filter(|group| account.is_none_or(|account| has_account(usage.get(&group.id), account)));
    let mut named: BTreeMap<_, _> = shown
        .map(|group| {
            let stream_count = usage.get(&group.id).map_or(0, |usage| usage.streams);
            (
                display_name(group),
                describe(group, streams.cluster().node_id(), stream_count),
            )
        })
        .filter(|(shown, _)| name.is_none_or(|name| shown == name))
        .collect();
    if let Some(metadata) = named.get_mut(METADATA_GROUP_NAME) {
        metadata.disk = Some(streams.disk_usage());
        metadata.unavailable = streams
            .cluster()
            .unavailable_groups()
            .into_iter()
            .map(describe_unavailable)
            .collect();
    }
    let mut response = Raftz::new();
    if !named.is_empty() {
        let account = account.unwrap_or(&jetstream.front.system_account);
        response.insert(account.to_owned(), named);
    }
    Reply::json(&response)
}

fn has_account(usage: Option<&GroupUsage>, account: &str) -> bool {
    usage.is_some_and(|usage| usage.accounts.contains(account))
}

fn display_name(group: &GroupInfo) -> String {
    match group.id {
        0 => METADATA_GROUP_NAME.to_owned(),
        _ => group.name.to_string(),
    }
}

fn describe(group: &GroupInfo, local_node: u64, streams: usize) -> RaftGroup {
    let voters = group.members.iter().filter(|member| member.is_voter).count();
    let is_voter = |member: &&Member| member.node == local_node && member.is_voter;
    RaftGroup {
        id: local_node.to_string(),
        state: match (group.is_leader, group.leader) {
            (true, _) => "LEADER",
            (false, Some(_)) => "FOLLOWER",
            (false, None) if group.members.iter().any(|member| is_voter(&member)) => "CANDIDATE",
            (false, None) => "FOLLOWER",
        },
        size: voters,
        quorum_needed: voters / 2 + 1,
        committed: group.committed.saturating_sub(1),
        applied: group.applied.saturating_sub(1),
        leader: group.leader.map(|leader| leader.to_string()),
        ever_had_leader: group.term > 0,
        term: group.term,
        pindex: group.last_index.saturating_sub(1),
        streams,
        peers: group
            .members
            .iter()
            .filter(|member| member.node != local_node)
            .map(|member| (member.node.to_string(), peer(member)))
            .collect(),
        disk: None,
        unavailable: BTreeMap::new(),
    }
}

fn describe_unavailable(group: UnavailableGroup) -> (String, Unavailable) {
    let peers = group
        .members
        .iter()
        .map(|member| (member.node.to_string(), peer(member)));
    let unavailable = Unavailable {
        streams: group.stream_count,
        stream_names: group.streams,
        peers: peers.collect(),
    };
    (group.name.into(), unavailable)
}

fn peer(member: &Member) -> RaftPeer {
    RaftPeer {
        name: member.name.clone(),
        known: !member.name.is_empty(),
        connected: member.is_connected,
        lag: member.lag,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> GroupInfo {
        let member = |node: u64, lag| Member {
            node,
            name: format!("n{node}").into(),
            is_voter: true,
            is_connected: node != 3,
            lag,
        };
        GroupInfo {
            id: 17,
            name: "R3F-17".into(),
            leader: Some(1),
            term: 4,
            is_leader: true,
            last_index: 12,
            committed: 11,
            applied: 10,
            is_stalled: false,
            members: vec![member(1, None), member(2, Some(0)), member(3, Some(5))],
        }
    }

    #[test]
    fn leader_reports_its_group_and_peers() {
        let shown = serde_json::to_string(&describe(&group(), 1, 2)).unwrap_or_default();
        let expected = concat!(
            r#"{"id":"1","state":"LEADER","size":3,"quorum_needed":2,"committed":10,"applied":9,"leader":"1","#,
            r#""ever_had_leader":true,"term":4,"pindex":11,"streams":2,"peers":{"#,
            r#""2":{"name":"n2","known":true,"connected":true,"lag":0},"#,
            r#""3":{"name":"n3","known":true,"connected":false,"lag":5}}}"#
        );
        assert_eq!(shown, expected);
    }

    #[test]
    fn state_without_leadership_is_follower_or_candidate() {
        let state = |leads, leader, local_node| {
            let group = GroupInfo {
                is_leader: leads,
                leader,
                ..group()
            };
            describe(&group, local_node, 0).state
        };
        assert_eq!(state(false, Some(2), 1), "FOLLOWER");
        assert_eq!(state(false, None, 1), "CANDIDATE");
        assert_eq!(state(false, None, 9), "FOLLOWER");
    }

    #[test]
    fn metadata_group_uses_nats_servers_name() {
        assert_eq!(display_name(&GroupInfo { id: 0, ..group() }), "_meta_");
        assert_eq!(display_name(&group()), "R3F-17");
    }
}
