//! The client addresses that this node advertises.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use front_nats::Front;
use mainstem_cluster::ClientUrls;

/// Returns each listener's `host:port`: the advertised address, or else the bound one. A wildcard listener has one per
/// interface, and with `no_advertise` there are none.
pub(super) fn client_urls(front: &Front) -> ClientUrls {
    if front.config.load().no_advertise {
        return ClientUrls {
            leaf: leaf_urls(front),
            ..ClientUrls::default()
        };
    }
    let listener_urls = |websocket| {
        let info = front.info(websocket);
        urls(&info.host, info.port, own_addresses)
    };
    let websocket = front.listening().websocket;
    ClientUrls {
        tcp: if front.config.load().is_port_off {
            Vec::new()
        } else {
            listener_urls(false)
        },
        websocket: websocket.map(|_| listener_urls(true)).unwrap_or_default(),
        leaf: leaf_urls(front),
    }
}

pub(in crate::start) fn leaf_urls(front: &Front) -> Vec<String> {
    let address = front.advertised_leaf_address();
    address.map_or_else(Vec::new, |(host, port)| urls(&host, port, own_addresses))
}

fn urls(host: &str, port: u16, own_addresses: impl Fn() -> Vec<IpAddr>) -> Vec<String> {
    let host = host.trim_matches(['[', ']']);
    let ip = match host {
        "" => Ok(Ipv4Addr::UNSPECIFIED.into()),
        host => host.parse::<IpAddr>(),
    };
    match ip {
        Ok(ip) if ip.is_unspecified() => own_addresses()
            .into_iter()
            .filter(|own| own.is_ipv4() || ip.is_ipv6())
            .map(|own| SocketAddr::new(own, port).to_string())
            .collect(),
        Ok(ip) => vec![SocketAddr::new(ip, port).to_string()],
        Err(_) => vec![format!("{host}:{port}")],
    }
}

/// Returns the externally reachable addresses of all interfaces, as nats-server lists them.
fn own_addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let addresses = interfaces.iter().map(if_addrs::Interface::ip);
    addresses.filter(is_reachable).collect()
}

fn is_reachable(ip: &IpAddr) -> bool {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_hosts_expand_to_reachable_interfaces() {
        let own = || {
            let v4 = ["127.0.0.1", "192.0.2.2", "169.254.0.1"];
            let all = v4.iter().chain(&["::1", "fd00::2", "fe80::1"]);
            let all = all.filter_map(|ip| ip.parse().ok());
            all.filter(is_reachable).collect()
        };
        let v4 = "192.0.2.2:4222";
        let v6 = "[fd00::2]:4222";
        let table: [(&str, &[&str]); 7] = [
            ("0.0.0.0", &[v4]),
            ("", &[v4]),
            ("::", &[v4, v6]),
            ("[::]", &[v4, v6]),
            ("127.0.0.1", &["127.0.0.1:4222"]),
            ("::1", &["[::1]:4222"]),
            ("n1.example.com", &["n1.example.com:4222"]),
        ];
        for (host, expected) in table {
            assert_eq!(urls(host, 4222, own), expected, "{host}");
        }
    }
}
