//! Detects linked servers or clusters that use the same JetStream domain. Both would answer the domain's requests, so a mirror or
//! source would alternate between them.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::session::FarSide;

/// A link's use of a JetStream domain: the local account, the peer's domain, its cluster or server name, and the link ID.
type Claim = (String, String, String, u64);

/// The JetStream domains of the servers that have dialed this node.
#[derive(Default)]
pub(super) struct Domains(Mutex<BTreeSet<Claim>>);

fn claim(account: &str, far: &FarSide, id: u64) -> Claim {
    let side = if far.cluster.is_empty() {
        &far.name
    } else {
        &far.cluster
    };
    (account.to_owned(), far.domain.clone(), side.clone(), id)
}

impl Domains {
    /// Records a link's JetStream domain, and returns any other cluster or server that uses the same domain in the account.
    pub(super) fn add(&self, account: &str, far: &FarSide, id: u64) -> Option<String> {
        if far.domain.is_empty() {
            return None;
        }
        let new = claim(account, far, id);
        let first = (new.0.clone(), new.1.clone(), String::new(), 0);
        let mut claims = self.0.lock();
        let other = claims
            .range(first..)
            .take_while(|other| other.0 == new.0 && other.1 == new.1)
            .find(|other| other.2 != new.2)
            .map(|other| other.2.clone());
        claims.insert(new);
        other
    }

    pub(super) fn remove(&self, account: &str, far: &FarSide, id: u64) {
        self.0.lock().remove(&claim(account, far, id));
    }
}
