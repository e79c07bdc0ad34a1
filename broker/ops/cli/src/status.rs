//! Builds the cluster status from the nodes' monitoring responses.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::escape;
use super::monitoring::{Disk, GroupView, Peer, Raftz, Report, Sender};
use super::nodes::{Member, Replication};
use super::response::WithJson;

/// Name of the metadata group in monitoring responses.
pub(super) const METADATA_GROUP: &str = "_meta_";

/// Cluster status, merged from the responses of all nodes.
#[derive(Debug, Default, Serialize)]
pub(super) struct Status {
    pub(super) cluster: String,
    /// The node that answered, if it was removed from the cluster. The other fields are then out of date.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed_node: Option<String>,
    /// The metadata leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<String>,
    pub(super) nodes: Vec<Node>,
    pub(super) groups: Vec<Group>,
    pub(super) unavailable: Unavailable,
    /// Under-replicated streams, as the metadata leader reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replication: Option<WithJson<Replication>>,
}

/// The streams whose group has no working leader.
#[derive(Debug, Default, Serialize)]
pub(super) struct Unavailable {
    pub(super) count: u64,
    /// The first of them: a node names at most 100.
    pub(super) streams: Vec<UnavailableStream>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct UnavailableStream {
    pub(super) account: String,
    pub(super) stream: String,
    pub(super) group: String,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) id: String,
    /// The node responded.
    pub(super) online: bool,
    pub(super) connections: u64,
    pub(super) routes: u64,
    pub(super) memory_bytes: u64,
    pub(super) groups_led: usize,
    /// `active`, `maintenance`, `draining`, `drained`, `leaving` or `gone`; empty if unknown.
    pub(super) state: String,
    /// Number of groups with a current or planned replica on this node.
    pub(super) replicas: u64,
    /// The node is a voter in the metadata group.
    pub(super) voter: bool,
    /// Highest format version that the node supports; 0 if unknown.
    pub(super) level: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) zone: Option<String>,
    /// `None` if the node is offline or has no streams.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) disk: Option<WithJson<Disk>>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Group {
    pub(super) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    pub(super) committed: u64,
    pub(super) streams: u64,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Replica {
    pub(super) node: String,
    pub(super) online: bool,
    /// Number of committed entries that the replica lacks, according to the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lag: Option<u64>,
}

/// Merges the nodes' server and Raft responses. Nodes are identified by ID, because names need not be unique.
pub(super) fn merge_status(servers: &[Report], responses: &[Report<Raftz>]) -> Status {
    let (mut nodes, names) = nodes_of(servers, responses);
    let display_names = disambiguate_names(&names, &shared_names(&nodes));
    let mut groups: BTreeMap<String, Group> = BTreeMap::new();
    for (name, view) in responses.iter().flat_map(Report::groups) {
        let group = groups.entry(name.clone()).or_default();
        group.name.clone_from(name);
        // If several nodes claim leadership, trust the one with the highest term.
        if group.replicas.is_empty() || (view.is_leader() && view.term >= group.term) {
            update_group(group, view, &nodes, &display_names);
        }
    }
    let unavailable = add_unavailable(&mut groups, responses, &display_names);
    for node in &mut nodes {
        let leads =
            |group: &&Group| group.leader.is_some() && group.leader.as_ref() == display_names.get(&node.id);
        node.groups_led = groups.values().filter(leads).count();
    }
    let cluster = servers
        .first()
        .and_then(|response| response.server.cluster.as_deref());
    let names = groups.remove(METADATA_GROUP);
    let leader = names.as_ref().and_then(|names| names.leader.clone());
    Status {
        cluster: escape::text(cluster.unwrap_or("-")),
        removed_node: None,
        leader,
        nodes,
        groups: names.into_iter().chain(groups.into_values()).collect(),
        unavailable,
        replication: None,
    }
}

/// Returns the streams of the groups that a node reports as unavailable, and adds those groups that no responding node has.
fn add_unavailable(
    groups: &mut BTreeMap<String, Group>,
    responses: &[Report<Raftz>],
    display_names: &BTreeMap<String, String>,
) -> Unavailable {
    let mut reported = BTreeMap::new();
    let mut working = BTreeSet::new();
    for response in responses {
        let own: BTreeMap<_, _> = response
            .groups()
            .flat_map(|(_, view)| &view.unavailable)
            .collect();
        // A node that is cut off reports groups that work, so the word of a group's leader counts.
        for (name, view) in response.groups() {
            if view.is_leader() && !own.contains_key(name) {
                working.insert(name);
            }
        }
        reported.extend(own);
    }
    let mut unavailable = Unavailable::default();
    for (name, view) in reported.into_iter().filter(|(name, _)| !working.contains(name)) {
        unavailable.count += view.streams;
        for (account, stream) in &view.stream_names {
            unavailable.streams.push(UnavailableStream {
                account: escape::text(account),
                stream: escape::text(stream),
                group: name.clone(),
            });
        }
        let replica = |(id, peer): (&String, &Peer)| Replica {
            node: display_names
                .get(id)
                .cloned()
                .unwrap_or_else(|| escape::text(&peer.name)),
            online: peer.connected == Some(true),
            lag: None,
        };
        groups.entry(name.clone()).or_insert_with(|| Group {
            name: name.clone(),
            streams: view.streams,
            replicas: view.peers.iter().map(replica).collect(),
            ..Group::default()
        });
    }
    unavailable
}

/// Returns all nodes, and a map from Raft node ID to name.
fn nodes_of(servers: &[Report], responses: &[Report<Raftz>]) -> (Vec<Node>, BTreeMap<String, String>) {
    // Key by server (process) ID: a node without streams has no Raft node ID.
    let mut online: BTreeMap<&str, Node> = BTreeMap::new();
    for Report { server, statsz, .. } in servers {
        let node = Node {
            connections: statsz.connections,
            routes: statsz.routes.len() as u64,
            memory_bytes: statsz.mem,
            ..online_node(server)
        };
        online.insert(&server.id, node);
    }
    let mut names = BTreeMap::new();
    for response in responses {
        let server = &response.server;
        for (_, view) in response.groups() {
            let node = online.entry(&server.id).or_insert_with(|| online_node(server));
            node.id = escape::text(&view.id);
            if view.disk.is_some() {
                node.disk.clone_from(&view.disk);
            }
            names.insert(node.id.clone(), node.name.clone());
        }
    }
    let views = responses.iter().flat_map(Report::groups);
    for (id, peer) in views.flat_map(|(_, view)| &view.peers) {
        names
            .entry(id.clone())
            .or_insert_with(|| escape::text(&peer.name));
    }
    let mut nodes: Vec<Node> = online.into_values().collect();
    for (id, name) in &names {
        // A node's Raft response may be missing, so fall back to matching by name.
        let is_match = |node: &&mut Node| node.id == *id || (node.id.is_empty() && node.name == *name);
        if let Some(node) = nodes.iter_mut().find(is_match) {
            node.id.clone_from(id);
            continue;
        }
        // A node that rejoined with an empty data directory has a new ID, so skip an old ID whose name is online. If they are
        // distinct nodes, [`add_states`] adds the other.
        if !nodes.iter().any(|node| node.online && node.name == *name) {
            nodes.push(Node {
                name: name.clone(),
                id: id.clone(),
                ..Node::default()
            });
        }
    }
    nodes.sort_by(|one, other| (&one.name, &one.id).cmp(&(&other.name, &other.id)));
    (nodes, names)
}

/// A node entry for the sender of a response.
fn online_node(server: &Sender) -> Node {
    Node {
        name: escape::text(&server.name),
        online: true,
        ..Node::default()
    }
}

/// Maps each node ID to a display name: `n1`, or `n1#7` if several nodes share the name.
fn disambiguate_names(names: &BTreeMap<String, String>, shared: &BTreeSet<&str>) -> BTreeMap<String, String> {
    let display_name = |(id, name): (&String, &String)| {
        if shared.contains(name.as_str()) {
            (id.clone(), format!("{name}#{id}"))
        } else {
            (id.clone(), name.clone())
        }
    };
    names.iter().map(display_name).collect()
}

/// Returns the names that several online nodes share.
pub(super) fn shared_names(nodes: &[Node]) -> BTreeSet<&str> {
    let mut seen = BTreeSet::new();
    let online = nodes.iter().filter(|node| node.online);
    let names = online.map(|node| &*node.name);
    names.filter(|name| !seen.insert(*name)).collect()
}

/// Fills in `group` from one node's view of it. `display_names` maps node IDs to display names.
fn update_group(
    group: &mut Group,
    view: &GroupView,
    nodes: &[Node],
    display_names: &BTreeMap<String, String>,
) {
    let has_responded = |id: &str| nodes.iter().any(|node| node.online && node.id == id);
    let display_names = |id: &str| display_names.get(id).cloned();
    let own = Replica {
        node: display_names(&view.id).unwrap_or_default(),
        online: true,
        lag: view.is_leader().then_some(0),
    };
    let others = view.peers.iter().map(|(id, peer)| Replica {
        node: display_names(id).unwrap_or_default(),
        online: peer.connected.unwrap_or_else(|| has_responded(id)),
        lag: peer.lag.or_else(|| {
            let index = peer.last_replicated_index.filter(|_| view.is_leader())?;
            Some(view.committed.saturating_sub(index))
        }),
    });
    group.replicas = std::iter::once(own).chain(others).collect();
    group.replicas.sort_by(|one, other| one.node.cmp(&other.node));
    group.leader = view.leader.as_deref().and_then(display_names);
    group.term = view.term;
    group.committed = view.committed;
    group.streams = view.streams;
}

/// Adds each node's membership state, from the metadata leader's node list.
pub(super) fn add_states(status: &mut Status, nodes: &[Member]) {
    for member in nodes {
        let name = escape::text(&member.name);
        let id = escape::text(&member.id);
        let found = status
            .nodes
            .iter_mut()
            .find(|node| node.id == id || (node.id.is_empty() && node.name == name));
        let node = match found {
            Some(node) => node,
            None => {
                status.nodes.push(Node {
                    name,
                    ..Node::default()
                });
                let Some(node) = status.nodes.last_mut() else {
                    return;
                };
                node
            }
        };
        node.id = id;
        node.state = escape::text(&member.state);
        node.replicas = member.replicas;
        node.voter = member.voter;
        node.zone.clone_from(&member.zone);
        node.level = member.level;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use super::super::cluster::format_replicas;
    use super::*;

    fn merge(servers: &[Value], responses: &[Value]) -> Status {
        let servers = Vec::<Report>::deserialize(json!(servers)).unwrap();
        merge_status(&servers, &Vec::deserialize(json!(responses)).unwrap())
    }

    fn server(name: &str) -> Value {
        let id = format!("process of {name}");
        json!({"server": {"name": name, "id": id, "cluster": "C"}, "statsz": {"connections": 2, "mem": 7, "routes": [{}]}})
    }

    fn raft_response(name: &str, id: &str, state: &str, term: u64, peers: &Value) -> Value {
        let group = json!({"id": id, "state": state, "leader": "1", "term": term, "committed": 9, "streams": 2, "peers": peers});
        let process = format!("process of {name}");
        json!({"server": {"name": name, "id": process}, "data": {"$SYS": {"_meta_": group.clone(), "R3F-16": group}}})
    }

    fn peer(name: &str, connected: bool, lag: Option<u64>) -> Value {
        json!({"name": name, "connected": connected, "lag": lag})
    }

    #[test]
    fn group_status_comes_from_the_leader() {
        let follower = raft_response(
            "n2",
            "2",
            "FOLLOWER",
            4,
            &json!({"1": peer("n1", true, None), "3": peer("n3", true, None)}),
        );
        let leader = raft_response(
            "n1",
            "1",
            "LEADER",
            4,
            &json!({"2": peer("n2", true, Some(5)), "3": peer("n3", false, Some(8))}),
        );
        let status = merge(&[server("n1"), server("n2")], &[follower, leader]);
        assert_eq!((&*status.cluster, status.leader.as_deref()), ("C", Some("n1")));
        let nodes: Vec<_> = status
            .nodes
            .iter()
            .map(|node| (&*node.name, &*node.id, node.online, node.groups_led))
            .collect();
        assert_eq!(
            nodes,
            [("n1", "1", true, 2), ("n2", "2", true, 0), ("n3", "3", false, 0)]
        );
        assert_eq!(status.groups.len(), 2);
        assert_eq!(format_replicas(&status.groups[1]), "n1 (0), n2 (5), n3 (OFFLINE)");
    }

    #[test]
    fn a_replica_of_nats_server_is_online_if_its_node_responds() {
        let peer = |name: &str| json!({"name": name, "known": true, "last_replicated_index": 7, "last_seen": "73.01ms"});
        let servers = [server("n1"), server("n2")];
        let leader = |n2: Value| raft_response("n1", "1", "LEADER", 4, &json!({"2": n2, "3": peer("n3")}));
        let status = merge(&servers, &[leader(peer("n2"))]);
        assert_eq!(format_replicas(&status.groups[0]), "n1 (0), n2 (2), n3 (OFFLINE)");
        // Mainstem's leader knows better: it may be cut off from a node that responds.
        let status = merge(&servers, &[leader(self::peer("n2", false, Some(2)))]);
        assert_eq!(
            format_replicas(&status.groups[0]),
            "n1 (0), n2 (OFFLINE), n3 (OFFLINE)"
        );
    }

    #[test]
    fn duplicate_node_names_get_an_id_suffix() {
        let rename = |mut response: Value| {
            response["server"]["name"] = "nats".into();
            response
        };
        let peers = |own: &str| {
            let all = [("1", "nats"), ("2", "nats"), ("3", "n3")];
            let others = all.iter().filter(|(id, _)| *id != own);
            let others = others.map(|(id, name)| ((*id).to_owned(), peer(name, true, Some(0))));
            Value::Object(others.collect())
        };
        let servers = [rename(server("a")), rename(server("b")), server("n3")];
        let responses = [
            rename(raft_response("a", "1", "LEADER", 4, &peers("1"))),
            rename(raft_response("b", "2", "FOLLOWER", 4, &peers("2"))),
            raft_response("n3", "3", "FOLLOWER", 4, &peers("3")),
        ];
        let status = merge(&servers, &responses);
        let nodes: Vec<_> = status
            .nodes
            .iter()
            .map(|node| (&*node.name, &*node.id, node.online, node.groups_led))
            .collect();
        assert_eq!(
            nodes,
            [
                ("n3", "3", true, 0),
                ("nats", "1", true, 2),
                ("nats", "2", true, 0)
            ]
        );
        assert_eq!(status.leader.as_deref(), Some("nats#1"));
        assert_eq!(
            format_replicas(&status.groups[1]),
            "n3 (0), nats#1 (0), nats#2 (0)"
        );
        assert_eq!(shared_names(&status.nodes), BTreeSet::from(["nats"]));
    }

    #[test]
    fn a_group_is_unavailable_unless_its_leader_says_otherwise() {
        let lost = |stream: &str| json!({"streams": 1, "stream_names": [["A", stream]], "peers": {"3": peer("n3", false, None)}});
        let leader = raft_response("n1", "1", "LEADER", 4, &json!({}));
        let mut cut_off = raft_response("n2", "2", "CANDIDATE", 4, &json!({}));
        cut_off["data"]["$SYS"]["_meta_"]["unavailable"] =
            json!({"R3F-16": lost("FINE"), "R1F-17": lost("LOST")});
        let status = merge(&[server("n1"), server("n2")], &[leader, cut_off]);
        assert_eq!(
            json!(status.unavailable),
            json!({"count": 1, "streams": [{"account": "A", "stream": "LOST", "group": "R1F-17"}]})
        );
        let group = &status.groups[1];
        assert_eq!((&*group.name, &group.leader, group.streams), ("R1F-17", &None, 1));
        assert_eq!(format_replicas(group), "n3 (OFFLINE)");
    }

    #[test]
    fn lag_is_unknown_without_a_leader() {
        let mut view = raft_response("n2", "2", "CANDIDATE", 5, &json!({"1": peer("n1", true, None)}));
        view["data"]["$SYS"]["R3F-16"]["leader"] = Value::Null;
        let status = merge(&[server("n2")], &[view]);
        assert_eq!(status.groups[1].leader, None);
        assert_eq!(format_replicas(&status.groups[1]), "n1 (?), n2 (?)");
    }
}
