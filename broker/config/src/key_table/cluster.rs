//! Keys of the `cluster` section.

use mainstem_transport::Secret;

use super::fields::{FieldValue, at, optional_section};
use super::rules::{ADDRESS, FILE, WORD};
use super::{MAX_BYTES, TIB};
use crate::kind::{Kind, Rule, Value};
use crate::options::{ClusterOptions, ClusterTls};
use crate::schema::Key;

const ZONE: Rule = Rule {
    allowed: "a name of up to 63 bytes without whitespace",
    accepts: |text| text.len() <= 63 && (WORD.accepts)(text),
};

impl FieldValue for Secret {
    fn load(&self) -> Value {
        self.0.load()
    }
    fn store(&mut self, value: Value) {
        self.0.store(value);
    }
}

pub static CLUSTER: &[Key<ClusterOptions>] = &[
    Key::value(
        "name",
        Kind::Text(WORD),
        at!(ClusterOptions, name),
        "Cluster name. Nodes with a different cluster name are rejected.",
    )
    .flag("cluster-name"),
    Key::optional(
        "listen",
        Kind::Text(ADDRESS),
        at!(ClusterOptions, listen),
        "clustering is disabled",
        "Listen address for other nodes. Beyond loopback, a new cluster requires cluster.secret, cluster.tls or cluster.insecure.",
    )
    .flag("cluster-listen"),
    Key::optional(
        "advertise",
        Kind::Text(ADDRESS),
        at!(ClusterOptions, advertise),
        "the listen address; if that is a wildcard, the address at which each peer reached this node",
        "Address advertised to other nodes.",
    )
    .flag("cluster-advertise"),
    Key::value(
        "peers",
        Kind::Texts(ADDRESS),
        at!(ClusterOptions, peers),
        "Addresses of cluster nodes, optionally including this one. A new cluster bootstraps once a majority of them is reachable.",
    )
    .flag("cluster-peers"),
    Key::optional(
        "founder",
        Kind::Text(ADDRESS),
        at!(ClusterOptions, founder),
        "any majority can bootstrap",
        "Address in cluster.peers of the node that is required to bootstrap a new cluster. Prevents nodes added to the \
         list later from forming a separate cluster.",
    ),
    Key::optional(
        "zone",
        Kind::Text(ZONE),
        at!(ClusterOptions, zone),
        "no zone",
        "Availability zone of this node. Replicas are spread over zones, and Kafka clients see it as the rack.",
    )
    .flag("cluster-zone"),
    Key::value(
        "tags",
        Kind::Texts(WORD),
        at!(ClusterOptions, tags),
        "Node tags for stream placement.",
    ),
    Key::value(
        "groups_per_node",
        Kind::Count { min: 0, max: 64 },
        at!(ClusterOptions, groups_per_node),
        "Raft groups led by each node. 0: one per core, up to 8. The value of the node that bootstraps the cluster applies.",
    ),
    Key::value(
        "snapshot_rate",
        Kind::Size { min: 0, max: TIB },
        at!(ClusterOptions, snapshot_bytes_per_s),
        "Maximum total bytes per second of snapshots sent by this node. 0: no limit.",
    ),
    Key::value(
        "max_lag",
        Kind::Size { min: 0, max: MAX_BYTES },
        at!(ClusterOptions, max_lag_bytes),
        "Maximum log retained for lagging replicas, which otherwise need a snapshot. Must match on all nodes. \
         A quarter of the free disk space also limits it; 0: only that.",
    ),
    Key::value(
        "prefer_local_queue_members",
        Kind::Switch,
        at!(ClusterOptions, prefer_local_queue_members),
        "Give a queue group's messages to members on the publisher's node if it has any, instead of spreading \
         them over all nodes.",
    ),
    Key::optional(
        "secret",
        Kind::Secret,
        at!(ClusterOptions, secret),
        "none",
        "Secret of at least 16 characters that all nodes share. They prove it to each other without sending it. Traffic stays \
         unencrypted without cluster.tls.",
    ),
    Key::optional(
        "secret_file",
        Kind::Text(FILE),
        at!(ClusterOptions, secret_file),
        "no file",
        "File with the shared secret. Read at startup.",
    )
    .flag("cluster-secret-file"),
    Key::value(
        "insecure",
        Kind::Switch,
        at!(ClusterOptions, is_insecure),
        "Allow a cluster port beyond loopback without cluster.secret or cluster.tls. Anyone who can reach it has full access to all data.",
    ),
    Key::tree(
        "tls",
        optional_section!(ClusterOptions, tls, TLS),
        "Mutual TLS between nodes, with certificates signed by ca_file.",
    ),
];

static TLS: &[Key<ClusterTls>] = &[
    Key::value(
        "cert_file",
        Kind::Text(FILE),
        at!(ClusterTls, cert_file),
        "Certificate chain, PEM. Must be valid for client and server authentication and for this node's advertised host. Required.",
    ),
    Key::value(
        "key_file",
        Kind::Text(FILE),
        at!(ClusterTls, key_file),
        "Private key, PEM. Required.",
    ),
    Key::value(
        "ca_file",
        Kind::Text(FILE),
        at!(ClusterTls, ca_file),
        "CA certificate for verifying all nodes, PEM. Required.",
    ),
];
