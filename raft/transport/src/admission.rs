//! Decides which peers a node talks to, by their [cluster ID](crate::identity) and the [shared secret](crate::login). The
//! rules can tighten while the node runs, which closes the streams that they no longer allow.

use std::time::Duration;

use mainstem_rpc::cluster::Greeting;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::identity::{FIRST_FORMAT_WITH_ID, Introduction, OtherCluster};
use crate::transport::Shared;
use crate::{ClusterId, Identity, NodeId, Transport};

/// Time after the last refusal for which a node of another cluster counts as present. Such nodes retry every second.
const REFUSAL_MEMORY: Duration = Duration::from_secs(10);

/// The rules that can change while a node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdmissionRules {
    pub identity: Identity,
    /// Peers without this node's secret are accepted, because some member may not have it yet.
    pub is_secret_optional: bool,
}

pub struct Admission {
    pub rules: watch::Sender<AdmissionRules>,
    /// When a peer of another cluster was last refused, by either side.
    other_cluster_at: Mutex<Option<Instant>>,
}

impl Admission {
    pub fn new(rules: AdmissionRules) -> Admission {
        Admission {
            rules: watch::Sender::new(rules),
            other_cluster_at: Mutex::default(),
        }
    }

    pub fn note_other_cluster(&self) {
        *self.other_cluster_at.lock() = Some(Instant::now());
    }
}

impl<'a> From<&'a Greeting> for Introduction<'a> {
    fn from(greeting: &'a Greeting) -> Introduction<'a> {
        Introduction {
            node_id: greeting.node_id,
            name: &greeting.name,
            owner: greeting.owner.as_ref(),
        }
    }
}

impl Shared {
    /// Checks that a peer belongs to this node's cluster.
    pub fn check_identity(&self, peer: Introduction<'_>) -> Result<(), OtherCluster> {
        let checked = self
            .admission
            .rules
            .borrow()
            .identity
            .check(&self.options.name, peer);
        checked.inspect_err(|_| self.admission.note_other_cluster())
    }

    /// Whether peers must prove that they have the secret.
    pub fn requires_secret(&self) -> bool {
        self.options.secret.is_some() && !self.admission.rules.borrow().is_secret_optional
    }

    /// Waits until the rules no longer allow the stream that began with `greeting`. The peer may have learned the cluster ID
    /// since, so only its next handshake decides whether it is refused.
    pub async fn until_disallowed(&self, greeting: &Greeting, has_secret: bool) {
        let is_disallowed = |rules: &AdmissionRules| {
            let lacks_secret = self.options.secret.is_some() && !rules.is_secret_optional && !has_secret;
            let is_foreign = rules.identity.check(&self.options.name, greeting.into()).is_err();
            lacks_secret || (is_foreign && !self.is_removed(greeting.node_id))
        };
        // The sender lives as long as `self`.
        let _ = self.admission.rules.subscribe().wait_for(is_disallowed).await;
    }

    pub fn update_rules(&self, update: impl FnOnce(&mut AdmissionRules)) {
        self.admission.rules.send_if_modified(|rules| {
            let before = rules.clone();
            update(rules);
            if rules.identity.cluster_id.is_some() {
                self.require_format_version(FIRST_FORMAT_WITH_ID);
            }
            *rules != before
        });
    }
}

impl Transport {
    /// Watches the rules by which peers are admitted.
    pub fn admission_rules(&self) -> watch::Receiver<AdmissionRules> {
        self.shared.admission.rules.subscribe()
    }

    /// Changes the rules by which peers are admitted, and closes the streams that they no longer allow.
    pub fn update_admission_rules(&self, update: impl FnOnce(&mut AdmissionRules)) {
        self.shared.update_rules(update);
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.admission.rules.borrow().identity.cluster_id
    }

    /// Takes the cluster ID of a peer that has accepted this node as a member, unless this node has one.
    pub fn adopt_cluster_id(&self, peer: NodeId) {
        let theirs = self.handshake_of(peer).and_then(|handshake| handshake.cluster_id);
        self.update_admission_rules(|rules| rules.identity.cluster_id = rules.identity.cluster_id.or(theirs));
    }

    /// Whether a node proved in its latest handshake that it has this node's secret.
    pub fn has_secret(&self, node: NodeId) -> bool {
        node == self.node_id()
            || self
                .handshake_of(node)
                .is_some_and(|handshake| handshake.has_secret)
    }

    /// Whether this node and a running node of another cluster refuse each other.
    pub fn meets_other_cluster(&self) -> bool {
        let refused_at = *self.shared.admission.other_cluster_at.lock();
        refused_at.is_some_and(|at| at.elapsed() < REFUSAL_MEMORY)
    }

    /// Whether untrusted hosts can connect as peers without any credentials.
    pub fn is_exposed(&self) -> bool {
        let options = &self.shared.options;
        options.is_on_untrusted_network
            && options.tls.is_none()
            && options.required_login.is_none()
            && !self.shared.requires_secret()
    }
}
