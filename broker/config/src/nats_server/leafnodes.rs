//! The `leafnodes` block: the leaf port and its users, and the list of remotes.

use front_nats::leaf::{LeafConfig, LeafUser, RemoteConfig};
use mainstem_core::config::{AuthConfig, Credential, GLOBAL_ACCOUNT};
use mainstem_net::config::ListenAddr;
use mainstem_text::duration;
use nats_conf::{Map, Node, Position, Value};

use super::draft::{DEFAULT_HOST, validate_port};
use super::reading::{
    ReadResult, Report, array_or, boolean, duration_ns, error_at, host_port, integer, map, map_or,
    refuse_if_on, seconds, text,
};
use super::resolve::non_empty;
use super::tls::{self, Tls};
use super::{leaf_remotes, schema, users};
use crate::nats_auth::is_account;
use crate::{leafnodes, nkey};

/// A `leafnodes` block, before defaults are applied.
#[derive(Debug, Default)]
pub(super) struct Leafnodes {
    /// The settings that are used exactly as parsed.
    config: LeafConfig,
    host: String,
    /// The leaf port. 0 disables the listener, and -1 means any free port.
    port: i64,
    tls: Option<Tls>,
    dial_timeout_ms: u64,
    authorization_at: Option<Position>,
    requires_proxy: bool,
    remotes: Vec<(RemoteConfig, Position)>,
}

pub(super) fn read_directive(leaf: &mut Leafnodes, node: &Node, report: &mut Report) -> ReadResult<()> {
    let map = map_or(node, "Expected map to define a leafnode, got %T")?;
    report.each_key(map, |report, key, written, node| {
        leaf.read_key(key, written, node, report)
    });
    Ok(())
}

/// The login settings in the `authorization` block, or in an entry of its `users` list.
#[derive(Default)]
struct Login {
    name: String,
    password: String,
    account: String,
}

impl Leafnodes {
    fn read_key(&mut self, key: &str, written: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        let config = &mut self.config;
        match key {
            "listen" => {
                let address = host_port(node)?;
                (self.host, self.port) = (address.host, address.port);
            }
            "port" => self.port = integer(node)?,
            "host" | "net" => self.host = text(node)?.to_owned(),
            "advertise" | "leafnode_advertise" => config.advertise = non_empty(text(node)?),
            "no_advertise" => config.no_advertise = boolean(node)?,
            "tls" => self.tls = Some(tls::read_block(node, report)?),
            "authorization" => self.read_authorization(node, report)?,
            "remotes" => self.remotes = leaf_remotes::read(node, report)?,
            "reconnect" | "reconnect_delay" | "reconnect_interval" => {
                config.reconnect_ms = positive_ms("reconnect", node, report)?.unwrap_or(config.reconnect_ms);
            }
            "dial_timeout" => self.dial_timeout_ms = positive_ms(key, node, report)?.unwrap_or(0),
            "write_deadline" => config.write_deadline_ms = positive_ms(key, node, report)?,
            "write_timeout" => {
                if schema::write_policy(node)? == "retry" {
                    report.warn_unsupported(node, "keeping slow leaf links connected");
                }
            }
            "min_version" | "minimum_version" => {
                text(node)?;
                report.refuse(node, "a minimum version of leaf nodes");
            }
            "compression" => check_compression(written, node, report)?,
            "isolate_leafnode_interest" | "isolate" => refuse_if_on(ISOLATION, node, report)?,
            _ => report.unknown_field(written, node),
        }
        Ok(())
    }

    fn read_authorization(&mut self, block: &Node, report: &mut Report) -> ReadResult<()> {
        self.authorization_at = Some(block.at.clone());
        let mut login = Login::default();
        let mut key_user = None;
        let mut users = Vec::new();
        report.each_key(map(block)?, |report, key, written, node| {
            match key {
                "nkey" if nkey::is_public(text(node)?, nkey::Role::User) => {
                    key_user = Some(text(node)?.to_owned())
                }
                "nkey" => {
                    return Err(error_at(
                        node,
                        "Not a valid public nkey for leafnode authorization",
                    ));
                }
                "timeout" => match duration::seconds_to_ms(seconds("leafnode authorization", node)?) {
                    0 => {}
                    ms => self.config.auth_timeout_ms = ms,
                },
                "users" => {
                    for node in array_or(node, "Expected users field to be an array, got %T")? {
                        let keys = map_or(node, "Expected user entry to be a map/struct, got %T")?;
                        let user = self.read_user(keys, report);
                        users.push(user.into_user(node)?);
                    }
                }
                _ => self.read_login_key(&mut login, (key, written), node, report)?,
            }
            Ok(())
        });
        let account = account_or_global(&login.account);
        if !login.name.is_empty() || !login.password.is_empty() {
            if !users.is_empty() {
                return Err(error_at(
                    block,
                    "can not have a single user/pass and a users array",
                ));
            }
            users.push(login.into_user(block)?);
        }
        users.extend(key_user.map(|name| LeafUser {
            name,
            credential: Credential::Nkey,
            account: account.clone(),
        }));
        let mut names = std::collections::HashSet::new();
        if let Some(user) = users.iter().find(|user| !names.insert(user.name.clone())) {
            let reason = format!(
                "duplicate user {:?} detected in leafnode authorization",
                user.name
            );
            return Err(error_at(block, reason));
        }
        self.config.account = account;
        self.config.users = users;
        Ok(())
    }

    fn read_user(&mut self, keys: &Map, report: &mut Report) -> Login {
        let mut login = Login::default();
        report.each_key(keys, |report, key, written, node| {
            self.read_login_key(&mut login, (key, written), node, report)
        });
        login
    }

    fn read_login_key(
        &mut self,
        login: &mut Login,
        (key, written): (&str, &str),
        node: &Node,
        report: &mut Report,
    ) -> ReadResult<()> {
        match key {
            "user" | "username" => login.name = text(node)?.to_owned(),
            "pass" | "password" => login.password = users::password(node, report)?,
            "account" => login.account = text(node)?.to_owned(),
            "proxy_required" => self.requires_proxy |= boolean(node)?,
            _ => report.unknown_field(written, node),
        }
        Ok(())
    }

    /// Applies defaults. Fails if the leaf port or a remote cannot work with the `auth` settings.
    pub fn resolve(self, auth: &AuthConfig) -> Result<LeafConfig, String> {
        let is_open = self.port != 0;
        if is_open && let Some((at, reason)) = self.authorization_at.as_ref().zip(self.port_problem(auth)) {
            return Err(format!("{at}: {reason}"));
        }
        let mut config = self.config;
        if is_open {
            config.listen = Some(ListenAddr {
                host: non_empty(&self.host).unwrap_or_else(|| DEFAULT_HOST.to_owned()),
                port: validate_port(self.port)?,
            });
            config.tls = self.tls.map(Tls::for_listener).transpose()?;
        }
        if config.tls.as_ref().is_some_and(|tls| tls.verify_and_map) {
            for user in &mut config.users {
                if user.credential == Credential::Password(String::new()) {
                    user.credential = Credential::Certificate;
                }
            }
        }
        for (mut remote, at) in self.remotes {
            if let Some(reason) = remote_problem(&remote, auth) {
                return Err(format!("{at}: {reason}"));
            }
            remote.connect_timeout_ms = remote.connect_timeout_ms.max(self.dial_timeout_ms);
            config.remotes.push(remote);
        }
        Ok(config)
    }

    fn port_problem(&self, auth: &AuthConfig) -> Option<String> {
        let config = &self.config;
        if self.requires_proxy {
            return Some("a connection through a trusted proxy is not supported".to_owned());
        }
        if auth.operator.is_some() && !config.users.is_empty() {
            return Some("operator mode does not allow specifying users in leafnode config".to_owned());
        }
        let accounts = config.users.iter().map(|user| &user.account);
        let unknown = accounts
            .chain([&config.account])
            .find(|name| !is_account(auth, name))?;
        Some(format!(
            "cannot find local account {unknown:?} specified in leafnode authorization"
        ))
    }
}

impl Login {
    fn into_user(self, node: &Node) -> ReadResult<LeafUser> {
        if self.name.is_empty() {
            return Err(error_at(node, "leafnode authorization requires a user name"));
        }
        Ok(LeafUser {
            name: self.name,
            credential: Credential::Password(self.password),
            account: account_or_global(&self.account),
        })
    }
}

fn remote_problem(remote: &RemoteConfig, auth: &AuthConfig) -> Option<String> {
    let account = &remote.account;
    if auth.operator.is_some() && !nkey::is_public(account, nkey::Role::Account) {
        return Some("operator mode requires account nkeys in remotes".to_owned());
    }
    if !is_account(auth, account) {
        return Some(format!(
            "cannot find local account {account:?} specified in leafnode remote"
        ));
    }
    leafnodes::check_urls(remote).err().map(str::to_owned)
}

pub(super) const ISOLATION: &str = "isolating the interest of leaf nodes";

pub(super) fn account_or_global(name: &str) -> String {
    non_empty(name).unwrap_or_else(|| GLOBAL_ACCOUNT.to_owned())
}

/// Reads a duration in milliseconds; `None` selects the default.
pub(super) fn positive_ms(key: &str, node: &Node, report: &mut Report) -> ReadResult<Option<u64>> {
    let ns = duration_ns(key, node, report)?;
    Ok((ns > 0).then(|| duration::to_ms(ns)))
}

pub(super) fn check_compression(key: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    schema::check_compression(key, node)?;
    let mode = match &node.value {
        Value::Map(keys) => keys.get("mode").unwrap_or(node),
        _ => node,
    };
    let is_off = match &mode.value {
        Value::Bool(on) => !on,
        Value::String(mode) => ["off", "disabled"].contains(&mode.to_lowercase().as_str()),
        _ => false,
    };
    if !is_off {
        report.warn_unsupported(node, "compression of leaf links");
    }
    Ok(())
}
