//! The `cluster` block and the cluster flags.

use mainstem_net::config::TlsConfig;
use mainstem_text::url::redact;
use mainstem_transport::Login;
use nats_conf::{Node, Value};
use percent_encoding::percent_decode_str;

use super::authorization;
use super::draft::{DEFAULT_HOST, Draft, validate_port};
use super::reading::{
    ReadResult, Report, boolean, error_at, host_port, integer, map_or, split_host_port, text, texts,
    warn_if_on,
};
use super::schema::{self, Key, Kind};
use super::tls;
use crate::options::{ClusterOptions, ClusterTls};

/// Prefix of a bcrypt hash.
const BCRYPT_PREFIX: &str = "$2";

const CLUSTER: &[Key] = &[
    Key {
        names: &["name"],
        kind: Kind::Name("cluster name cannot contain spaces or new lines"),
    },
    Key {
        names: &["listen"],
        kind: Kind::HostPort,
    },
    Key {
        names: &["port", "connect_retries", "pool_size", "ping_max"],
        kind: Kind::Integer,
    },
    Key {
        names: &["host", "net", "cluster_advertise", "advertise"],
        kind: Kind::Text,
    },
    Key {
        names: &["no_advertise", "connect_backoff"],
        kind: Kind::Bool,
    },
    Key {
        names: &["authorization"],
        kind: Kind::OneUser("Cluster"),
    },
    Key {
        names: &["permissions"],
        kind: Kind::Permissions,
    },
    Key {
        names: &["routes"],
        kind: Kind::Urls,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["accounts"],
        kind: Kind::Texts,
    },
    Key {
        names: &["compression"],
        kind: Kind::Compression,
    },
    Key {
        names: &["ping_interval", "write_deadline"],
        kind: Kind::Duration,
    },
    Key {
        names: &["write_timeout"],
        kind: Kind::WritePolicy,
    },
];

/// The `cluster` block with flags applied, before defaults.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub name: String,
    pub host: String,
    /// 0: clustering is disabled. -1: any free port.
    pub port: i64,
    pub advertise: String,
    /// `server_tags`, for stream placement.
    pub tags: Vec<String>,
    /// URLs of the other servers.
    pub routes: Vec<String>,
    pub tls: Option<ClusterTls>,
    /// Credentials that other servers must present.
    pub login: Option<Login>,
    /// The value of `--cluster`: a URL, `host:port` or a port. It overrides the block.
    pub listen_flag: String,
}

pub(super) fn read_directive(draft: &mut Draft, node: &Node, report: &mut Report) -> ReadResult<()> {
    let map = map_or(node, "Expected map to define cluster, got %T")?;
    schema::check(CLUSTER, map, report);
    let cluster = &mut draft.cluster;
    for (key, node) in map.iter() {
        // Invalid values were already reported by `schema::check`.
        match key.to_lowercase().as_str() {
            "no_advertise" => draft.no_advertise = boolean(node).unwrap_or_default(),
            "name" => cluster.name = text(node).unwrap_or_default().to_owned(),
            "listen" => {
                if let Ok(address) = host_port(node) {
                    (cluster.host, cluster.port) = (address.host, address.port);
                }
            }
            "port" => cluster.port = integer(node).unwrap_or_default(),
            "host" | "net" => cluster.host = text(node).unwrap_or_default().to_owned(),
            "cluster_advertise" | "advertise" => {
                cluster.advertise = text(node).unwrap_or_default().to_owned();
            }
            "routes" => cluster.routes = texts("routes", node, report).unwrap_or_default(),
            "tls" => {
                if let Ok(tls) = tls::read_block(node, &mut Report::default()) {
                    cluster.tls = Some(cluster_tls(tls.config, node, report)?);
                }
            }
            "authorization" => cluster.login = read_login(node, report)?,
            "permissions" => report.refuse(node, "route authorization"),
            "accounts" => report.warn_unsupported(node, "per-account routing"),
            "ping_interval" | "ping_max" | "write_deadline" | "write_timeout" => {
                report.warn_unsupported(node, &format!("{key} of routes"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Reads the route credentials. As in nats-server, a block without a user name configures none.
fn read_login(node: &Node, report: &mut Report) -> ReadResult<Option<Login>> {
    let auth = authorization::read_block(node, &mut Report::default())?;
    auth.check_secret()?;
    if auth.default_permissions.is_some() {
        report.refuse(node, "route authorization");
    }
    if auth.password.starts_with(BCRYPT_PREFIX) {
        report.refuse(node, "a bcrypt hash as the route password");
    }
    let login = Login {
        user: auth.user,
        password: auth.password,
    };
    Ok(Some(login).filter(|login| !login.user.is_empty()))
}

/// Converts the route TLS settings. As in nats-server, routes always use mutual TLS, regardless of `verify`.
fn cluster_tls(tls: TlsConfig, node: &Node, report: &mut Report) -> ReadResult<ClusterTls> {
    if !tls.pinned_certs.is_empty() {
        report.refuse(node, "certificate pinning for routes");
    }
    if let Value::Map(keys) = &node.value
        && let Some(insecure) = keys.get("insecure")
    {
        warn_if_on(
            "skipping the verification of a route's certificate",
            insecure,
            report,
        )?;
    }
    let is_set = !tls.cert_file.as_os_str().is_empty() && !tls.key_file.as_os_str().is_empty();
    match tls.ca_file {
        Some(ca_file) if is_set => Ok(ClusterTls {
            cert_file: tls.cert_file,
            key_file: tls.key_file,
            ca_file,
        }),
        _ => Err(error_at(
            node,
            "TLS between servers needs 'cert_file', 'key_file' and 'ca_file'",
        )),
    }
}

impl Cluster {
    pub(super) fn is_on(&self) -> bool {
        self.port != 0 || !self.listen_flag.is_empty()
    }

    /// Applies nats-server's defaults and returns the options.
    ///
    /// # Errors
    /// A one-line message in nats-server's wording.
    pub(super) fn resolve(mut self) -> Result<ClusterOptions, String> {
        if !self.listen_flag.is_empty() {
            let flag = std::mem::take(&mut self.listen_flag);
            self.apply_listen_flag(&flag)?;
        }
        if !self.is_on() {
            return if self.routes.iter().all(String::is_empty) {
                Ok(ClusterOptions::default())
            } else {
                Err("solicited routes require cluster capabilities, e.g. --cluster".into())
            };
        }
        // Present the credentials from the route URLs or, if they have none, those that this server requires.
        let presented = self.routes.iter().find_map(|route| login_of(route));
        let host = if self.host.is_empty() {
            DEFAULT_HOST
        } else {
            &self.host
        };
        let default = ClusterOptions::default();
        let peers = self.routes.iter().filter(|route| !route.is_empty());
        Ok(ClusterOptions {
            name: if self.name.is_empty() {
                default.name
            } else {
                self.name
            },
            listen: Some(format!("{host}:{}", validate_port(self.port)?)),
            advertise: (!self.advertise.is_empty()).then_some(self.advertise),
            peers: peers
                .map(|route| route_address(route))
                .collect::<Result<_, _>>()?,
            tls: self.tls,
            own_login: presented.or_else(|| self.login.clone()),
            login: self.login,
            tags: self.tags,
            ..default
        })
    }

    fn apply_listen_flag(&mut self, flag: &str) -> Result<(), String> {
        if let Ok(port) = flag.parse() {
            self.port = port;
            return Ok(());
        }
        // The flag replaces the block's credentials too.
        self.login = login_of(flag).filter(|login| !login.password.is_empty());
        if flag.contains('@') && self.login.is_none() {
            return Err("expected cluster password to be set".into());
        }
        let (host, port) = split_host_port(without_scheme(flag))
            .ok_or_else(|| format!("could not parse cluster url {:?}", redact(flag)))?;
        host.clone_into(&mut self.host);
        self.port = port
            .parse()
            .map_err(|_| format!("could not parse cluster url {:?}", redact(flag)))?;
        Ok(())
    }
}

/// Extracts `host:port` from a route URL.
fn route_address(route: &str) -> Result<String, String> {
    let address = without_scheme(route);
    match split_host_port(address) {
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok(address.to_owned()),
        _ => Err(format!("error parsing route url [{:?}]", redact(route))),
    }
}

/// Extracts the percent-decoded user and password from a URL.
fn login_of(url: &str) -> Option<Login> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (login, _) = rest.split('/').next()?.rsplit_once('@')?;
    let (user, password) = login.split_once(':')?;
    let plain = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    Some(Login {
        user: plain(user),
        password: plain(password),
    })
}

/// Strips the scheme, credentials and path from a URL.
fn without_scheme(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.rsplit_once('@').map_or(rest, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_set_listen_address_and_routes() {
        let resolve = |listen: &str, routes: &[&str]| {
            let cluster = Cluster {
                listen_flag: listen.into(),
                routes: routes.iter().map(|route| (*route).to_owned()).collect(),
                ..Cluster::default()
            };
            cluster.resolve().map(|options| (options.listen, options.peers))
        };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(resolve("", &[]), Ok((None, Vec::new())));
        assert_eq!(
            resolve(
                "nats://127.0.0.1:6222",
                &["nats-route://a:b@127.0.0.1:6223", "nats://[::1]:1/"]
            ),
            Ok((
                some("127.0.0.1:6222"),
                vec!["127.0.0.1:6223".into(), "[::1]:1".into()]
            ))
        );
        assert_eq!(resolve("6222", &[]), Ok((some("0.0.0.0:6222"), Vec::new())));
        assert_eq!(
            resolve("nats://localhost:-1", &[]),
            Ok((some("localhost:0"), Vec::new()))
        );
        assert!(resolve("", &["nats://a:1"]).is_err_and(|why| why.starts_with("solicited routes")));
        assert!(resolve("6222", &["nowhere"]).is_err());
        assert!(
            resolve("nats://a@127.0.0.1:6222", &[])
                .is_err_and(|why| why.starts_with("expected cluster password"))
        );
    }

    #[test]
    fn route_credentials_come_from_urls() {
        let login = |user: &str, password: &str| {
            Some(Login {
                user: user.to_owned(),
                password: password.to_owned(),
            })
        };
        let resolve = |listen: &str, route: &str| {
            let cluster = Cluster {
                listen_flag: listen.into(),
                routes: vec![route.to_owned()],
                ..Cluster::default()
            };
            let options = cluster.resolve().unwrap();
            (options.login, options.own_login)
        };
        let plain = "nats://127.0.0.1:1";
        assert_eq!(resolve("6222", plain), (None, None));
        let own = login("a", "b");
        assert_eq!(
            resolve("nats://a:b@127.0.0.1:6222", plain),
            (own.clone(), own.clone())
        );
        let other = resolve("nats://a:b@127.0.0.1:6222", "nats://c%40d:e%3Af@127.0.0.1:1/");
        assert_eq!(other, (own, login("c@d", "e:f")));
    }
}
