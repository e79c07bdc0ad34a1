//! Advertises to all nodes which members of a queue group have subscribe deny rules, so that a consumer's leader can check those
//! rules before it counts a message as delivered.
//!
//! Each such member has a marker: a subscription to an internal subject, in a queue group named after its user's grant. Markers
//! propagate like all interest, and nothing is published to them.

use std::collections::HashMap;
use std::rc::Rc;

use crate::account::Account;
use crate::address;
use crate::auth::WildcardScope;
use crate::subscription::Subscription;
use crate::worker::{LocalAccount, Worker};

/// Marker subscriptions, keyed by the address of their member, which removes its marker when it ends.
pub(crate) type Markers = HashMap<*const Subscription, Rc<Subscription>>;

fn marker_subject(group: &[u8], subject: &[u8]) -> Vec<u8> {
    let mut marker = b"$MAINSTEM.MEMBER.".to_vec();
    address::name_to_token(group, &mut marker);
    marker.push(b'.');
    marker.extend_from_slice(subject);
    marker
}

impl Worker {
    /// Adds, replaces or removes the marker subscription that advertises a queue group member as having subscribe deny rules.
    pub(crate) fn update_marker(&self, member: &Rc<Subscription>, local: &LocalAccount) {
        let Some(group) = member.queue() else { return };
        let mut markers = self.markers.borrow_mut();
        let mut interest = local.interest.borrow_mut();
        let old = markers.remove(&Rc::as_ptr(member));
        if !member.is_closed()
            && let Some(principal) = member.conn().restricted_principal()
            && principal.denies_any(b">", WildcardScope::All)
            && let Some(user) = principal.owner()
        {
            let filter = marker_subject(group, member.filter());
            let mut name = Vec::new();
            address::name_to_token(user.as_bytes(), &mut name);
            let marker = Subscription::new(Rc::clone(member.conn()), &filter, Some(&name), b"");
            interest.insert(&marker, &local.account);
            markers.insert(Rc::as_ptr(member), marker);
        }
        if let Some(old) = old {
            interest.remove(&old, &local.account);
        }
    }
}

impl Account {
    /// Returns the [grants](crate::auth::Principal::owner) of the users with subscribe deny rules who receive `subject` in a queue group, on any node.
    pub fn restricted_members(&self, subject: &[u8], group: &[u8]) -> Vec<String> {
        let mut users = Vec::new();
        self.interest.visit(&marker_subject(group, subject), |interest| {
            for marker in &interest.queues {
                let mut user = Vec::new();
                address::token_to_name(&marker.name, &mut user);
                users.extend(String::from_utf8(user));
            }
        });
        users
    }
}
