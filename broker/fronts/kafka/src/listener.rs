//! The internal and the external listener, and the addresses that they advertise.

use std::net::SocketAddr;

use front_common::ports::Ports;
use mainstem_topics::calls::AdvertisedListeners;

use crate::config::{DEFAULT_PORT, KafkaConfig};
use crate::front::Front;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    Internal,
    External,
}

impl Listener {
    pub(crate) fn ports(self, config: &KafkaConfig) -> Ports<'_> {
        let (protocol, host, port, tls) = match (self, &config.external) {
            (Self::External, Some(own)) => ("external Kafka", &own.host, Some(own.port), &own.tls),
            _ => ("Kafka", &config.host, config.port, &config.tls),
        };
        Ports {
            protocol,
            host: host.as_deref(),
            port,
            default_port: DEFAULT_PORT,
            tls: tls.as_ref(),
            websocket: None,
            subprotocols: &[],
        }
    }

    /// Returns the index in [`AdvertisedListeners::listeners`] of this listener's port that is bound to `local`.
    pub(crate) fn index(self, front: &Front, local: SocketAddr) -> usize {
        2 * self as usize + usize::from(self.is_plaintext_port(front, local))
    }

    fn is_plaintext_port(self, front: &Front, local: SocketAddr) -> bool {
        let plaintext = front.listening(self).plaintext;
        plaintext.is_some_and(|addr| addr.port() == local.port())
    }

    /// The host and port to advertise for a local address of this listener. The host is empty for all interfaces.
    pub(crate) fn address(self, front: &Front, local: SocketAddr) -> (String, u16) {
        let config = front.config.load();
        let advertise = match (self, &config.external) {
            (Self::External, Some(own)) => &own.advertise,
            _ => &config.advertise,
        };
        let (host, port) = match advertise {
            Some(advertise) => split_host_port(advertise),
            None if local.ip().is_unspecified() => (String::new(), None),
            None => (local.ip().to_string(), None),
        };
        let port = port.filter(|_| !self.is_plaintext_port(front, local));
        (host, port.unwrap_or(local.port()))
    }
}

/// Parses `HOST` or `HOST:PORT`.
fn split_host_port(address: &str) -> (String, Option<u16>) {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port.parse().ok()),
        _ => (address, None),
    };
    (host.trim_matches(['[', ']']).to_owned(), port)
}

impl Front {
    /// Returns the listener addresses and rack that this node reports to its peers.
    pub fn advertised(&self) -> AdvertisedListeners {
        let mut own = AdvertisedListeners {
            rack: self.rack.clone(),
            ..AdvertisedListeners::default()
        };
        for listener in [Listener::Internal, Listener::External] {
            let listening = self.listening(listener);
            for bound in listening.client.into_iter().chain(listening.plaintext) {
                own.listeners[listener.index(self, bound)] = Some(listener.address(self, bound));
            }
        }
        own
    }
}
