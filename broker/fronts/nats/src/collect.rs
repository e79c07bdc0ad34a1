//! Gathers snapshots of this frontend for monitoring.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Instant, SystemTime};

use mainstem_auth::{AccountJwt, unix_now};
use mainstem_core::account::Account;
use mainstem_core::{Conn, Subscription};
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::process::{CpuPercent, usage};

use crate::collect_leaf;
use crate::connection::{Connection, Local};
use crate::error::CloseReason;
use crate::front::{Front, NATS_VERSION};
use crate::monitor::snapshot::{
    AccountJwtSnapshot, AccountSnapshot, ClientKind, CloseInfo, ConnSnapshot, InterestSnapshot, LeafSnapshot,
    MonitoringAddress, PeerCertificate, ResourceUsage, ServerSnapshot, Sharing, SubSnapshot, TlsSnapshot,
    Traffic,
};
use crate::monitor::{ConnectionFilter, Leafz, MonitorSource};

/// The frontend's data source for the monitoring endpoints.
pub struct Collector {
    front: Arc<Front>,
    monitoring: MonitoringAddress,
    config_digest: String,
    cpu: CpuPercent,
}

impl Collector {
    pub fn new(front: Arc<Front>, monitoring: MonitoringAddress, config_digest: String) -> Self {
        Self {
            front,
            monitoring,
            config_digest,
            cpu: CpuPercent::start(),
        }
    }
}

impl MonitorSource for Collector {
    fn server(&self) -> BoxFuture<'_, ServerSnapshot> {
        Box::pin(async {
            let leaf = collect_leaf::snapshot(&self.front, false).await;
            let traffic = self.front.node.query_workers(|worker| worker.traffic()).await;
            self.server_snapshot(sum(traffic), leaf)
        })
    }

    fn connections(&self, wanted: ConnectionFilter) -> BoxFuture<'_, Vec<ConnSnapshot>> {
        Box::pin(async move {
            let mut all = Vec::new();
            if wanted.open {
                let subscriptions = wanted.subscriptions;
                let account = wanted.account.clone();
                let open = self
                    .front
                    .node
                    .query_workers(move |_| open_connections(account.as_deref(), subscriptions))
                    .await;
                all.extend(open.into_iter().flatten());
            }
            if wanted.closed {
                all.extend(self.front.closed(wanted.account.as_deref()));
            }
            all
        })
    }

    fn subscriptions(&self, account: Option<String>) -> BoxFuture<'_, Vec<SubSnapshot>> {
        Box::pin(async move {
            let open = move |_: &_| open_connections(account.as_deref(), true);
            let all = self.front.node.query_workers(open).await;
            all.into_iter()
                .flatten()
                .flat_map(|conn| conn.subscriptions)
                .collect()
        })
    }

    fn leafz(&self, account: Option<String>, subscriptions: bool) -> BoxFuture<'_, Leafz> {
        Box::pin(async move { self.front.leafz(account.as_deref(), subscriptions).await })
    }

    fn accounts(&self) -> BoxFuture<'_, Vec<AccountSnapshot>> {
        Box::pin(async { account_snapshots(&self.front, &self.front.node.accounts.all()).await })
    }
}

pub(crate) async fn account_snapshots(front: &Front, accounts: &[Arc<Account>]) -> Vec<AccountSnapshot> {
    let jetstream = front.jetstream();
    let jetstream = jetstream
        .map(|jetstream| jetstream.enabled_accounts())
        .unwrap_or_default();
    let links = collect_leaf::links(front, false).await;
    let mut snapshots = Vec::new();
    for account in accounts {
        let id = account.id;
        let traffic = front
            .node
            .query_workers(move |worker| worker.account_traffic(id))
            .await;
        let own_links = links.iter().filter(|link| link.account == account.name);
        let leaf_traffic: Vec<_> = own_links.map(|link| link.traffic).collect();
        snapshots.push(AccountSnapshot {
            name: account.name.clone(),
            updated: front.start,
            is_system: account.name == front.system_account,
            jetstream: jetstream.contains(&account.name),
            connections: account.connections() as usize,
            traffic: sum(traffic),
            leaf_links: leaf_traffic.len(),
            leaf_traffic: sum(leaf_traffic),
            slow_consumers: 0,
            interest: InterestSnapshot {
                subscriptions: account.subscriptions() as usize,
                ..InterestSnapshot::default()
            },
            sharing: Sharing::new(&account.config(), account.imports()),
            jwt: front.access.users().account_jwt(&account.name).map(jwt_snapshot),
        });
    }
    snapshots
}

fn jwt_snapshot(jwt: &AccountJwt) -> AccountJwtSnapshot {
    AccountJwtSnapshot {
        text: jwt.text().to_owned(),
        issuer: jwt.issuer.clone(),
        name: jwt.name.clone(),
        is_expired: jwt.check_time(unix_now()).is_err(),
    }
}

impl Collector {
    fn server_snapshot(&self, traffic: Traffic, leaf: LeafSnapshot) -> ServerSnapshot {
        let front = &self.front;
        let info = front.info(false);
        let usage = usage();
        let accounts = front.node.accounts.all();
        let reloaded = front.reloaded.lock().clone();
        let (config_load_time, config_digest) =
            reloaded.unwrap_or_else(|| (front.start, self.config_digest.clone()));
        let mut nats = front.config.load().as_ref().clone();
        if let Some(websocket) = &mut nats.websocket {
            websocket.listen.host = websocket.listen.reported_host(front.listening().websocket);
        }
        ServerSnapshot {
            server_id: front.server_id.clone(),
            server_name: front.server_name(),
            version: NATS_VERSION.to_owned(),
            git_commit: info.git_commit,
            toolchain: info.go,
            host: info.host,
            port: info.port,
            ip: info.ip,
            auth_required: info.auth_required,
            connect_urls: info.connect_urls,
            ws_connect_urls: front.info(true).connect_urls,
            nats,
            max_pending_bytes: front.node.limits.max_pending_bytes,
            monitoring: self.monitoring.clone(),
            start: front.start,
            now: SystemTime::now(),
            usage: ResourceUsage {
                resident_bytes: usage.as_ref().map_or(0, |usage| usage.resident_bytes),
                cpu_percent: usage.as_ref().map_or(0.0, |usage| self.cpu.read(usage)),
                cores: std::thread::available_parallelism().map_or(1, usize::from),
                workers: front.node.worker_count(),
            },
            connections: front.node.connections().saturating_sub(leaf.links.len()),
            total_connections: front.total_connections.load(Ordering::Relaxed),
            traffic,
            slow_consumers: front.slow_consumers.load(Ordering::Relaxed),
            stale_connections: front.stale_connections.load(Ordering::Relaxed),
            stalled_clients: front.stalls.load(Ordering::Relaxed),
            subscriptions: accounts
                .iter()
                .map(|account| account.subscriptions() as usize)
                .sum(),
            config_load_time,
            config_digest,
            tags: Vec::new(),
            metadata: Default::default(),
            system_account: Some(front.system_account.clone()),
            tls_cert_not_after: None,
            jetstream: front.jetstream().map(|jetstream| jetstream.varz()),
            cluster: front.cluster_snapshot(),
            leaf,
        }
    }
}

fn sum(parts: Vec<mainstem_core::Traffic>) -> Traffic {
    let mut all = mainstem_core::Traffic::default();
    parts.iter().for_each(|part| all.add(part));
    convert_traffic(all)
}

pub(crate) fn convert_traffic(traffic: mainstem_core::Traffic) -> Traffic {
    Traffic {
        in_messages: traffic.in_msgs,
        in_bytes: traffic.in_bytes,
        out_messages: traffic.out_msgs,
        out_bytes: traffic.out_bytes,
    }
}

/// Snapshots of the calling worker's connections, of one account or of all.
fn open_connections(account: Option<&str>, subscriptions: bool) -> Vec<ConnSnapshot> {
    let pairs = Local::current().map(|local| local.pairs()).unwrap_or_default();
    pairs
        .iter()
        .filter(|pair| {
            let session = pair.connection.session.borrow();
            let own = session
                .identity
                .as_ref()
                .map(|identity| &*identity.account().name);
            account.is_none() || own == account
        })
        .map(|pair| snapshot(&pair.connection, &pair.conn, subscriptions))
        .collect()
}

/// The snapshot of a connection that is closing for `reason`.
pub(crate) fn closed_snapshot(
    connection: &Connection,
    conn: &Rc<Conn>,
    reason: &CloseReason,
) -> ConnSnapshot {
    let end = CloseInfo {
        at: SystemTime::now(),
        reason: reason.name(),
    };
    ConnSnapshot {
        end: Some(end),
        ..snapshot(connection, conn, false)
    }
}

fn snapshot(connection: &Connection, conn: &Rc<Conn>, subscriptions: bool) -> ConnSnapshot {
    let session = connection.session.borrow();
    let info = &connection.info;
    let account = session
        .identity
        .as_ref()
        .map(|identity| identity.account().name.clone());
    let subscriptions = if subscriptions {
        let name = account.as_deref().unwrap_or_default();
        conn.all_subscriptions()
            .iter()
            .map(|sub| subscription(sub, name, conn.id()))
            .collect()
    } else {
        Vec::new()
    };
    ConnSnapshot {
        cid: conn.id(),
        kind: if info.ws.is_some() {
            ClientKind::Websocket
        } else {
            ClientKind::Nats
        },
        ip: info.peer.ip().to_string(),
        port: info.peer.port(),
        start: info.started_at,
        last_activity: wall_clock(connection.last_activity.get()),
        end: None,
        rtt: session.rtt,
        pending_bytes: conn.pending_bytes(),
        traffic: convert_traffic(conn.traffic()),
        stalls: connection.stalls.get(),
        subscription_count: conn.subscription_count(),
        subscriptions,
        name: session.options.name.clone(),
        lang: session.options.lang.clone(),
        version: session.options.version.clone(),
        tls: info.tls.as_ref().map(|tls| TlsSnapshot {
            version: tls.version.to_owned(),
            cipher_suite: tls.cipher.clone(),
            handshake_first: info.tls_first,
            peer_certificates: tls.peer.iter().map(certificate).collect(),
        }),
        authorized_user: session.display_user(),
        account,
        mqtt_client: None,
    }
}

fn certificate(peer: &mainstem_net::tls::PeerCertificate) -> PeerCertificate {
    PeerCertificate {
        subject: peer.subjects.last().cloned().unwrap_or_default(),
        spki_sha256: peer.spki_sha256.clone(),
        cert_sha256: peer.certificate_sha256.clone(),
    }
}

fn subscription(subscription: &Subscription, account: &str, cid: u64) -> SubSnapshot {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    SubSnapshot {
        account: account.to_owned(),
        subject: text(subscription.filter()),
        queue: subscription.queue().map(text),
        sid: text(subscription.id()),
        messages: subscription.delivered(),
        max: (subscription.max_deliveries() > 0).then(|| subscription.max_deliveries()),
        cid,
    }
}

pub(crate) fn wall_clock(instant: Instant) -> SystemTime {
    SystemTime::now()
        .checked_sub(instant.elapsed())
        .unwrap_or(SystemTime::UNIX_EPOCH)
}
