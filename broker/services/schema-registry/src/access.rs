//! Permissions. The subjects `T`, `T-key` and `T-value`, in any context, follow the rights on the Kafka topic `T`.

use mainstem_core::address;
use mainstem_core::auth::Principal;

use crate::model::{canonical_name, split_context};
use crate::{Code, Error, STREAM};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Right {
    Read,
    Register,
    Configure,
    Delete,
}

impl Right {
    pub fn is_granted(self, principal: &Principal, subject: &str) -> bool {
        if !principal.is_restricted() {
            return true;
        }
        let may_administer = |verb: &str, stream: &[u8]| {
            principal.may_publish(&[b"$JS.API.STREAM.", verb.as_bytes(), b".", stream].concat())
        };
        let name = split_context(subject).1;
        if name.is_empty() {
            return self == Self::Read
                || (principal.has_full_access() && may_administer("UPDATE", STREAM.as_bytes()));
        }
        let topic = name
            .strip_suffix("-value")
            .or(name.strip_suffix("-key"))
            .filter(|topic| !topic.is_empty())
            .unwrap_or(name);
        let [address, stream] = [topic, &topic.replace('.', "=")].map(|name| {
            let mut escaped = Vec::new();
            address::dotted_to_subject(name.as_bytes(), &mut escaped);
            escaped
        });
        match (self, principal.may_publish(&address)) {
            (Self::Read, false) => principal.may_receive(&address),
            (Self::Configure, true) => may_administer("UPDATE", &stream),
            (Self::Delete, true) => may_administer("DELETE", &stream),
            (_, may_publish) => may_publish,
        }
    }

    /// Checks this right, and returns the subject's canonical name. A name without a subject part denotes a context, or the
    /// whole registry.
    pub fn check<'a>(self, principal: &Principal, subject: &'a str) -> Result<&'a str, Error> {
        let subject = canonical_name(subject)?;
        if self.is_granted(principal, subject) {
            return Ok(subject);
        }
        let verb = match self {
            Self::Read => "read",
            Self::Register => "register under",
            Self::Configure => "configure",
            Self::Delete => "delete",
        };
        Err(Code::Forbidden.with_message(match subject {
            "" => format!("Not permitted to {verb} the registry"),
            _ => format!("Not permitted to {verb} subject '{subject}'"),
        }))
    }
}
