//! System requests, and the subjects that select their service.

use std::borrow::Cow;
use std::fmt::Write as _;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::user_info::Caller;

pub(super) const SERVER_PREFIX: &str = "$SYS.REQ.SERVER.";
pub(super) const ACCOUNT_PREFIX: &str = "$SYS.REQ.ACCOUNT.";
pub(super) const USER_INFO: &str = "$SYS.REQ.USER.INFO";
/// The subject token that replaces a server ID or account name to address all servers or accounts.
pub(super) const PING: &str = "PING";

/// A request on its way to the nodes that answer it.
#[derive(Deserialize, Serialize)]
pub(super) struct Request {
    /// The request's subject in the system account. Another account's request about itself is rewritten to this form.
    pub(super) subject: String,
    /// The account that gets the response.
    pub(super) account: String,
    /// The request is from outside the system account, directly or through an import.
    pub(super) is_from_tenant: bool,
    /// The requester, for the audit log; empty if it is unknown.
    pub(super) user: String,
    #[serde(skip)]
    pub(super) reply: Bytes,
    /// The request's body, or `None` if it was too large.
    #[serde(skip)]
    pub(super) body: Option<Bytes>,
    /// Only this node has received the request so far.
    #[serde(skip)]
    pub(super) needs_relay: bool,
    /// The connection that sent the request. Set only for `USER.INFO`.
    #[serde(skip)]
    pub(super) caller: Option<Box<Caller>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service<'a> {
    Server(ServerQuery),
    /// An action on the server with this ID.
    Control(&'a str, Control),
    /// A query about the account with this [token](account_token).
    Account(&'a str, AccountQuery),
    UserInfo,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerQuery {
    /// The server's name, host and ID.
    Identity,
    Stats,
    /// The response of the monitoring endpoint at this path.
    Monitoring(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    Kick,
    LameDuck,
    Reload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AccountQuery {
    Connections,
    ConnectionCount,
    Stats,
    Subscriptions,
    JetStream,
    Info,
    Leafs,
}

// These tables map the last token of a request's subject to its service.
pub(super) const SERVER_QUERIES: &[(&str, ServerQuery)] = &[
    ("IDZ", ServerQuery::Identity),
    ("STATSZ", ServerQuery::Stats),
    ("LEAFZ", ServerQuery::Monitoring("/leafz")),
    ("VARZ", ServerQuery::Monitoring("/varz")),
    ("CONNZ", ServerQuery::Monitoring("/connz")),
    ("ROUTEZ", ServerQuery::Monitoring("/routez")),
    ("SUBSZ", ServerQuery::Monitoring("/subsz")),
    ("ACCOUNTZ", ServerQuery::Monitoring("/accountz")),
    ("JSZ", ServerQuery::Monitoring("/jsz")),
    ("RAFTZ", ServerQuery::Monitoring("/raftz")),
    ("BRIDGEZ", ServerQuery::Monitoring("/bridgez")),
    ("HEALTHZ", ServerQuery::Monitoring("/healthz")),
];
pub(super) const CONTROLS: &[(&str, Control)] = &[
    ("KICK", Control::Kick),
    ("LDM", Control::LameDuck),
    ("RELOAD", Control::Reload),
];
pub(super) const ACCOUNT_QUERIES: &[(&str, AccountQuery)] = &[
    ("CONNZ", AccountQuery::Connections),
    ("CONNS", AccountQuery::ConnectionCount),
    ("STATZ", AccountQuery::Stats),
    ("SUBSZ", AccountQuery::Subscriptions),
    ("JSZ", AccountQuery::JetStream),
    ("INFO", AccountQuery::Info),
    ("LEAFZ", AccountQuery::Leafs),
];

pub(super) fn monitoring_paths() -> impl Iterator<Item = &'static str> {
    SERVER_QUERIES.iter().filter_map(|(_, query)| match query {
        ServerQuery::Monitoring(path) => Some(*path),
        _ => None,
    })
}

impl<'a> Service<'a> {
    pub(super) fn parse(subject: &'a str) -> Option<Self> {
        if subject == USER_INFO {
            return Some(Self::UserInfo);
        }
        if let Some(rest) = subject.strip_prefix(ACCOUNT_PREFIX) {
            let (account, name) = rest.split_once('.').filter(|(account, _)| !account.is_empty())?;
            return Some(Self::Account(account, find(ACCOUNT_QUERIES, name)?));
        }
        match subject.strip_prefix(SERVER_PREFIX)?.split_once('.') {
            None => Some(Self::Server(ServerQuery::Stats)),
            Some((server, name)) => find(SERVER_QUERIES, name)
                .map(Self::Server)
                .or_else(|| Some(Self::Control(server, find(CONTROLS, name)?))),
        }
    }
}

fn find<T: Copy>(table: &[(&str, T)], name: &str) -> Option<T> {
    let found = table.iter().find(|(known, _)| *known == name);
    found.map(|(_, value)| *value)
}

/// Escapes an account's name as one subject token. Without escaping, account `a` could import the events of account `a.b`, and
/// account `PING` the statistics of all accounts.
pub(super) fn account_token(name: &str) -> Cow<'_, str> {
    let needs_escape = |letter: char| letter.is_ascii_control() || " .*>%".contains(letter);
    if name == PING {
        return "%50ING".into();
    }
    if !name.contains(needs_escape) {
        return name.into();
    }
    let mut token = String::new();
    for letter in name.chars() {
        if needs_escape(letter) {
            // Writing to a string cannot fail.
            let _ = write!(token, "%{:02X}", letter as u32);
        } else {
            token.push(letter);
        }
    }
    token.into()
}

/// The inverse of [`account_token`].
pub(super) fn account_name(token: &str) -> Option<String> {
    let mut parts = token.split('%');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        name.push(u8::from_str_radix(code, 16).ok()?.into());
        name.push_str(rest);
    }
    (account_token(&name) == token).then_some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn subjects_select_their_service() {
        let table = [
            ("SERVER.PING", Some(Service::Server(ServerQuery::Stats))),
            ("SERVER.N1.IDZ", Some(Service::Server(ServerQuery::Identity))),
            ("SERVER.N1.KICK", Some(Service::Control("N1", Control::Kick))),
            (
                "ACCOUNT.A.JSZ",
                Some(Service::Account("A", AccountQuery::JetStream)),
            ),
            ("USER.INFO", Some(Service::UserInfo)),
            ("SERVER.PING.NOPE", None),
            ("SERVER.PING.VARZ.x", None),
            ("ACCOUNT.A.KICK", None),
            ("ACCOUNT..CONNZ", None),
            ("ACCOUNT.A.CLAIMS.LOOKUP", None),
        ];
        for (subject, service) in table {
            assert_eq!(
                Service::parse(&format!("$SYS.REQ.{subject}")),
                service,
                "{subject}"
            );
        }
    }

    proptest! {
        #[test]
        fn each_account_has_a_literal_token_of_its_own(one in "[a.*>% 2E\n]{1,4}|PING", other in "[a.%2E]{1,4}") {
            let token = account_token(&one);
            prop_assert!(mainstem_core::subject::is_valid_literal(token.as_bytes()));
            prop_assert!(!token.contains(['.', ' ', '\n']) && token != PING);
            prop_assert_eq!(account_name(&token), Some(one.clone()));
            prop_assert!(account_name(&other).is_none_or(|name| account_token(&name) == other));
        }
    }
}
