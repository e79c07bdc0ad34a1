//! The client connections of all protocols and nodes. Nodes first send sort keys, and then describe the connections of one page.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use front_common::connection_registry::{Client, truncate_name};
use mainstem_auth::{Actor, Denied};
use mainstem_core::auth::{Principal, Right, Role, WildcardScope};
use mainstem_streams::TrustedClock;
use serde::{Deserialize, Serialize};

use crate::calls::{ClusterQuery, NodeCall};
use crate::model::paging::MAX_LIMIT;
use crate::model::{
    ChannelState, ClientSubscription, Connection, ConnectionFilter, ConnectionPage, ListQuery, Protocol, time,
};
use crate::{Result, Service};

const SORT_KEYS: [&str; 6] = [
    "since",
    "name",
    "messages_in",
    "messages_out",
    "pending_bytes",
    "subscriptions",
];
const MAX_LISTED_SUBSCRIPTIONS: usize = 1_000;

/// Cluster-wide connection ID: a process ID and the connection's number in that process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct ClusterConnectionId(pub(crate) u32, pub(crate) u64);

impl ClusterConnectionId {
    fn parse(text: &str) -> Option<Self> {
        let (process, number) = text.split_once('-')?;
        Some(Self(u32::from_str_radix(process, 16).ok()?, number.parse().ok()?))
    }
}

impl std::fmt::Display for ClusterConnectionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08x}-{}", self.0, self.1)
    }
}

/// Sort key: a number or a name, depending on the sort field, then the ID as a tiebreaker.
type SortKey = (u64, String, ClusterConnectionId);

impl Service {
    pub async fn connections(
        &self,
        actor: &Actor,
        query: &ListQuery,
        filter: &ConnectionFilter,
    ) -> Result<ConnectionPage> {
        query.sort_key(&SORT_KEYS)?;
        let account = self.client_scope(actor);
        let sees_all_users = actor.require(Role::Viewer).is_ok();
        let mut cluster = self.cluster_query()?;
        let replies = cluster
            .call_all(&ListConnections {
                account: account.clone(),
                user: (!sees_all_users).then(|| actor.name().to_owned()),
                query: query.clone(),
                filter: filter.clone(),
            })
            .await;
        let total: usize = replies.iter().map(|(total, _)| total).sum();
        let mut keys: Vec<SortKey> = replies.into_iter().flat_map(|(_, keys)| keys).collect();
        query.sort_and_truncate(&mut keys, compare(query));
        let ids: Vec<ClusterConnectionId> = query.take_page(keys).into_iter().map(|(_, _, id)| id).collect();
        let mut items = Vec::new();
        for ids in ids.chunks(MAX_LIMIT) {
            let replies = cluster
                .call_all(&DescribeConnections {
                    account: account.clone(),
                    ids: ids.to_vec(),
                    subscriptions: filter.subscriptions,
                    filters_kafka_subscriptions: true,
                })
                .await;
            let mut found: HashMap<_, _> = replies
                .into_iter()
                .flatten()
                .map(|found| (found.id.clone(), found))
                .collect();
            items.extend(ids.iter().filter_map(|id| found.remove(&id.to_string())));
        }
        self.link_connections(&mut cluster, actor, &mut items).await?;
        let names = cluster
            .nodes
            .iter()
            .map(|node| &node.name)
            .chain(&cluster.missing);
        let mut names = Vec::from_iter(names.map(String::as_str));
        names.sort_unstable();
        let unknown = filter
            .node
            .as_deref()
            .filter(|node| total == 0 && !names.contains(node));
        let warning =
            unknown.map(|node| format!("there is no node {node:?}; the nodes are: {}", names.join(", ")));
        Ok(ConnectionPage {
            items,
            total,
            warnings: Vec::from_iter(warning),
            missing: cluster.missing,
        })
    }

    pub async fn connection(&self, actor: &Actor, id: &str) -> Result<Connection> {
        let mut cluster = self.cluster_query()?;
        let (_, mut found) = self.locate(&mut cluster, actor, id).await?;
        if !is_own(actor, &found) {
            actor.require(Role::Viewer)?;
        }
        self.link_connections(&mut cluster, actor, std::slice::from_mut(&mut found))
            .await?;
        Ok(found)
    }

    pub async fn disconnect(&self, actor: &Actor, id: &str) -> Result<()> {
        let found = async { self.locate(&mut self.cluster_query()?, actor, id).await }.await;
        // The ID alone would be meaningless in the audit log, so add the address and name.
        let label = found.as_ref().map_or_else(
            |_| id.to_owned(),
            |(_, found)| format!("{id} {} {:?}", found.address, found.name),
        );
        let right = match &found {
            Ok((_, found)) if is_own(actor, found) => Right::OwnConnections,
            _ => Role::Operator.into(),
        };
        let work = async {
            may_disconnect(actor.principal())?;
            self.call_node(
                found?.0,
                &Disconnect {
                    id: ClusterConnectionId::parse(id),
                },
            )
            .await
        };
        actor.change(right, "connection.close", &label, work).await
    }

    /// The account whose clients are shown; `None` means all accounts, for the system account.
    pub(crate) fn client_scope(&self, actor: &Actor) -> Option<String> {
        Some(actor.account().name.clone())
            .filter(|name| !actor.sees_all_accounts() || *name != self.system_account)
    }

    /// Finds a connection, and returns its node ID and description.
    async fn locate(
        &self,
        cluster: &mut ClusterQuery<'_>,
        actor: &Actor,
        id: &str,
    ) -> Result<(u64, Connection)> {
        let replies = cluster
            .call_all(&DescribeConnections {
                account: self.client_scope(actor),
                ids: Vec::from_iter(ClusterConnectionId::parse(id)),
                subscriptions: true,
                filters_kafka_subscriptions: true,
            })
            .await;
        let found = cluster
            .nodes
            .iter()
            .zip(replies)
            .find_map(|(node, mut found)| Some((node.id, found.pop()?)));
        found.ok_or_else(|| cluster.not_found("connection", id))
    }
}

/// Requires access to all topics, because a disconnect can publish another client's will and discard its backlog.
pub(crate) fn may_disconnect(principal: &Principal) -> Result<(), Denied> {
    if principal.may_publish_all(b">", WildcardScope::Topics)
        && principal.may_receive_all(b">", WildcardScope::Topics)
    {
        Ok(())
    } else {
        Err(Denied(
            "disconnecting clients requires permission to publish and subscribe to all topics".to_owned(),
        ))
    }
}

fn is_own(actor: &Actor, connection: &Connection) -> bool {
    connection.user.as_deref() == Some(actor.name())
}

fn compare(query: &ListQuery) -> impl Fn(&SortKey, &SortKey) -> Ordering {
    |one, other| query.apply_direction(one.cmp(other))
}

fn is_in_account(client: &Client<'_>, account: Option<&str>) -> bool {
    account.is_none_or(|account| account == client.principal.account().name)
}

fn since_ns(client: &Client<'_>) -> u64 {
    client
        .since
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_nanos() as u64
}

/// Node call that returns the number of matching connections, and the sort keys of the first ones in sort order.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListConnections {
    account: Option<String>,
    /// Limits the list to the connections of this user.
    user: Option<String>,
    query: ListQuery,
    filter: ConnectionFilter,
}

impl NodeCall for ListConnections {
    const NAME: &'static str = "connections.list";
    type Reply = (usize, Vec<SortKey>);

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Self {
            account,
            user,
            query,
            filter:
                ConnectionFilter {
                    protocol,
                    node,
                    queue,
                    ..
                },
        } = self;
        let sort = query.sort_key(&SORT_KEYS)?;
        let matcher = query.matcher();
        let process = service.process_id;
        let key = move |client: &Client<'_>| {
            let consumes = |queue: &String| {
                (client.subscriptions)(usize::MAX)
                    .iter()
                    .any(|item| item.is_queue && item.target == *queue)
            };
            let texts = [
                client.profile.name,
                client.principal.user().unwrap_or_default(),
                client.profile.software[0],
            ];
            let is_wanted = is_in_account(client, account.as_deref())
                && (user.is_none() || user.as_deref() == client.principal.user())
                && (texts.iter().any(|text| matcher.matches(text))
                    || matcher.matches(&client.peer.to_string()))
                && queue.as_ref().is_none_or(consumes);
            let (number, name) = match sort {
                "name" => (0, truncate_name(client.profile.name)),
                "messages_in" => (client.traffic.in_msgs, ""),
                "messages_out" => (client.traffic.out_msgs, ""),
                "pending_bytes" => (client.pending_bytes as u64, ""),
                "subscriptions" => (client.profile.subscriptions as u64, ""),
                _ => (since_ns(client), ""),
            };
            is_wanted.then(|| (number, name.to_owned(), ClusterConnectionId(process, client.id)))
        };
        let mut keys = Vec::new();
        for (item, source) in &service.connection_sources {
            if protocol.is_none_or(|protocol| protocol == *item)
                && node.as_ref().is_none_or(|node| *node == service.node_name)
            {
                keys.extend(source.collect(&service.node, None, key.clone()).await);
            }
        }
        let total = keys.len();
        query.sort_and_truncate(&mut keys, compare(&query));
        Ok((total, keys))
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct DescribeConnections {
    account: Option<String>,
    ids: Vec<ClusterConnectionId>,
    subscriptions: bool,
    /// Always true. Without it, a node of format 7 leaves out Kafka subscriptions.
    filters_kafka_subscriptions: bool,
}

impl NodeCall for DescribeConnections {
    const NAME: &'static str = "connections.describe";
    type Reply = Vec<Connection>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let process = service.process_id;
        let numbers: Vec<u64> = self
            .ids
            .iter()
            .filter(|id| id.0 == process)
            .map(|id| id.1)
            .collect();
        let mut found = Vec::new();
        for &(protocol, ref source) in &service.connection_sources {
            let account = self.account.clone();
            let node = service.node_name.clone();
            let subscriptions = self.subscriptions;
            let clock = Arc::clone(&service.clock);
            let show = move |client: &Client<'_>| {
                is_in_account(client, account.as_deref())
                    .then(|| describe(client, protocol, (&node, process), subscriptions, &clock))
            };
            found.extend(source.collect(&service.node, Some(numbers.clone()), show).await);
        }
        Ok(found)
    }
}

fn describe(
    client: &Client<'_>,
    protocol: Protocol,
    (node, process): (&str, u32),
    subscriptions: bool,
    clock: &TrustedClock,
) -> Connection {
    let Client {
        profile,
        traffic,
        principal,
        ..
    } = client;
    let mut list = if subscriptions {
        (client.subscriptions)(MAX_LISTED_SUBSCRIPTIONS)
    } else {
        Vec::new()
    };
    list.sort_by(|one, other| (&one.target, &one.id).cmp(&(&other.target, &other.id)));
    let list = list.into_iter().map(|item| ClientSubscription {
        target: item.target,
        queue: item.is_queue,
        id: item.id,
        group: item.group,
        channel: item.channel,
        acknowledges: item.acknowledges,
        prefetch: item.prefetch,
        exclusive: item.is_exclusive,
        partitions: item.partitions,
    });
    let channels = if subscriptions {
        (client.channels)()
    } else {
        Vec::new()
    };
    let states = channels.iter().map(|channel| ChannelState {
        number: channel.number,
        confirms: channel.confirms,
        transactional: channel.is_transactional,
        prefetch: channel.prefetch,
        unacknowledged: channel.unacknowledged,
        unconfirmed: channel.unconfirmed,
    });
    Connection {
        id: ClusterConnectionId(process, client.id).to_string(),
        protocol,
        node: node.to_owned(),
        account: principal.account().name.clone(),
        user: principal.user().map(str::to_owned),
        user_source: principal.source().map(Into::into),
        expires: principal.expires().map(|expires| {
            let remaining = expires.saturating_duration_since(Instant::now());
            time(clock.wall_ns().saturating_add(remaining.as_nanos() as u64))
        }),
        throttled: !principal.throttle().debt().is_zero(),
        name: truncate_name(profile.name).to_owned(),
        client: profile.software.map(truncate_name).join(" ").trim().to_owned(),
        address: client.peer.to_string(),
        tls: client.is_tls,
        websocket: client.is_websocket,
        embedded: client.peer.port() == 0,
        since: time(since_ns(client)),
        subscriptions: profile.subscriptions,
        channels: profile.channels,
        unacknowledged: profile.unacknowledged,
        pending_bytes: client.pending_bytes,
        messages_in: traffic.in_msgs,
        messages_out: traffic.out_msgs,
        bytes_in: traffic.in_bytes,
        bytes_out: traffic.out_bytes,
        subscription_list: list.collect(),
        channel_list: channels.iter().map(|channel| channel.number).collect(),
        channel_states: states.collect(),
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Disconnect {
    id: Option<ClusterConnectionId>,
}

impl NodeCall for Disconnect {
    const NAME: &'static str = "connections.disconnect";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        if let Some(ClusterConnectionId(_, number)) = self.id.filter(|id| id.0 == service.process_id) {
            for (_, source) in &service.connection_sources {
                source.kick(&service.node, number).await;
            }
        }
        Ok(())
    }
}
