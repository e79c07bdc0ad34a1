//! Lists leaf node connections and configured remotes. Each node reports its own in the `/leafz` format.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::BoxFuture;
use mainstem_auth::Actor;
use mainstem_text::duration;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::calls::NodeCall;
use crate::model::{LeafLink, ListQuery, Page};
use crate::{Kind, Result, Service};

/// A callback that returns this node's `/leafz` report of its leaf node connections.
pub type LeafzSource = Box<dyn Fn() -> BoxFuture<'static, Value> + Send + Sync>;

impl Service {
    pub fn set_leafz(&self, source: LeafzSource) {
        self.leafz.get_or_init(|| source);
    }

    pub async fn leaf_links(&self, actor: &Actor, query: &ListQuery) -> Result<Page<LeafLink>> {
        self.require_system_request(actor, "listing leaf nodes", "$SYS.REQ.SERVER.PING.LEAFZ")?;
        let key = query.sort_key(&["state", "name", "pending"])?;
        let account = self.client_scope(actor);
        let matcher = query.matcher();
        let mut cluster = self.cluster_query()?;
        let mut links = cluster.call_all(&ListLeafLinks {}).await.concat();
        links.retain(|link| {
            let texts = [&link.name, &link.address, &link.account, &link.node];
            account.as_ref().is_none_or(|account| *account == link.account)
                && texts.into_iter().any(|text| matcher.matches(text))
        });
        links.sort_by(|one, other| {
            let first = match key {
                "state" => (one.state != "connecting").cmp(&(other.state != "connecting")),
                "pending" => one.pending_bytes.cmp(&other.pending_bytes),
                _ => std::cmp::Ordering::Equal,
            };
            let by_name =
                (&one.name, &one.account, &one.node).cmp(&(&other.name, &other.account, &other.node));
            query.apply_direction(first.then(by_name))
        });
        Ok(Page {
            total: links.len(),
            items: query.take_page(links),
            missing: cluster.missing,
        })
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListLeafLinks {}

impl NodeCall for ListLeafLinks {
    const NAME: &'static str = "leafnodes.list";
    type Reply = Vec<LeafLink>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Some(source) = service.leafz.get() else {
            return Ok(Vec::new());
        };
        let leafz = Leafz::deserialize(source().await).map_err(|error| Kind::Unavailable.with(error))?;
        let down = leafz
            .remotes
            .into_iter()
            .filter(|remote| remote.state != "connected");
        let all = leafz
            .leafs
            .into_iter()
            .map(LeafLink::from)
            .chain(down.map(LeafLink::from));
        let on_this_node = |link| LeafLink {
            node: service.node_name.clone(),
            ..link
        };
        Ok(all.map(on_this_node).collect())
    }
}

#[derive(Deserialize)]
struct Leafz {
    leafs: Vec<Link>,
    #[serde(default)]
    remotes: Vec<Remote>,
}

#[derive(Deserialize)]
struct Link {
    id: u64,
    name: String,
    is_spoke: bool,
    account: String,
    ip: IpAddr,
    port: u16,
    rtt: String,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: u64,
    start: String,
    pending_bytes: u64,
    tls: bool,
    remote: Option<String>,
    user: Option<String>,
    domain: Option<String>,
    domain_conflict: Option<String>,
}

#[derive(Deserialize)]
struct Remote {
    name: String,
    account: String,
    url: String,
    state: String,
    since: String,
    last_error: Option<String>,
}

impl From<Link> for LeafLink {
    fn from(link: Link) -> Self {
        let rtt_ns = duration::parse(&link.rtt).ok().filter(|ns| *ns > 0);
        Self {
            name: link.name,
            id: Some(link.id),
            account: link.account,
            role: Some(if link.is_spoke { "hub" } else { "leaf" }.to_owned()),
            remote: link.remote,
            user: link.user,
            domain: link.domain,
            error: link.domain_conflict,
            address: SocketAddr::new(link.ip, link.port).to_string(),
            state: "connected".to_owned(),
            since: link.start,
            tls: link.tls,
            rtt_ms: rtt_ns.map(|ns| ns as f64 / 1e6),
            subscriptions: link.subscriptions,
            in_messages: link.in_msgs,
            in_bytes: link.in_bytes,
            out_messages: link.out_msgs,
            out_bytes: link.out_bytes,
            pending_bytes: link.pending_bytes,
            ..Self::default()
        }
    }
}

impl From<Remote> for LeafLink {
    fn from(remote: Remote) -> Self {
        Self {
            remote: Some(remote.name.clone()),
            name: remote.name,
            account: remote.account,
            address: remote.url,
            state: remote.state,
            since: remote.since,
            error: remote.last_error,
            ..Self::default()
        }
    }
}
