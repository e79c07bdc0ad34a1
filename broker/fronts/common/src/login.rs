//! Authentication inputs from a connection and its listener, and the re-check of connections after a reload.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mainstem_auth::{Access, Authenticator, Certificate, Credentials, Login, TlsDetails};
use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_net::config::TlsConfig;
use mainstem_net::tls::TlsInfo;

use crate::connection::ConnectionInfo;
use crate::ports::Ports;

/// The properties of a client's connection that affect authentication.
#[derive(Clone, Copy)]
pub struct Endpoint<'a> {
    /// The name used in `allowed_connection_types`.
    pub connection_type: &'static str,
    pub address: IpAddr,
    /// The listener's TLS settings.
    pub config: Option<&'a TlsConfig>,
    pub tls: Option<&'a TlsInfo>,
    /// Whether the client must present credentials even if anonymous access is allowed: it is remote, and the listener has no
    /// explicitly configured host.
    pub refuses_anonymous: bool,
    /// The principal of an [embedded](crate::embedded) client, which needs no credentials.
    pub embedded: Option<&'a Principal>,
}

impl<'a> Ports<'a> {
    /// The endpoint of a connection on a worker. `types` are the connection types without and with WebSocket.
    pub fn endpoint(&self, types: [&'static str; 2], facts: &'a ConnectionInfo) -> Endpoint<'a> {
        let tls = facts.tls.as_deref();
        match self.websocket.filter(|_| facts.ws.is_some()) {
            Some(websocket) => Endpoint {
                connection_type: types[1],
                address: facts.peer.ip(),
                config: websocket.tls.as_ref(),
                tls,
                refuses_anonymous: false,
                embedded: None,
            },
            None => Endpoint {
                embedded: facts.embedded.as_ref().map(|embedded| &embedded.principal),
                ..self.tcp_endpoint(types[0], facts.peer, tls)
            },
        }
    }

    /// The endpoint of a connection to the main listener.
    pub fn tcp_endpoint(
        &self,
        connection_type: &'static str,
        peer: SocketAddr,
        tls: Option<&'a TlsInfo>,
    ) -> Endpoint<'a> {
        let refuses_anonymous = self.host.is_none() && !peer.ip().to_canonical().is_loopback();
        Endpoint {
            connection_type,
            address: peer.ip(),
            config: self.tls,
            tls,
            refuses_anonymous,
            embedded: None,
        }
    }
}

impl Endpoint<'_> {
    /// Whether the client certificate alone determines the user.
    pub fn maps_certificates(&self) -> bool {
        self.config
            .is_some_and(|config| config.verify_and_map && config.applies_to(self.tls.is_some()))
    }

    /// Authenticates the client like [`Access::authenticate`], adding its certificate and the listener's rules to `credentials`.
    pub fn authenticate(&self, access: &Arc<Access>, label: &str, credentials: Credentials<'_>) -> Login {
        match self.embedded {
            Some(principal) => Login::Done(access.renew(principal)),
            None => access.authenticate(label, &self.complete_credentials(&access.users(), credentials)),
        }
    }

    /// Returns the principal that the client gets without presenting credentials, if any; see [`Access::implicit_principal`].
    pub fn implicit_principal(&self, access: &Access) -> Option<Principal> {
        access.implicit_principal(&self.complete_credentials(&access.users(), Credentials::default()))
    }

    /// Whether an auth callout may admit the client by its certificate alone, for protocols that have no login without
    /// credentials.
    pub fn offers_certificate_to_callout(&self, access: &Access) -> bool {
        self.tls.is_some_and(|tls| tls.peer.is_some()) && access.users().may_call_out()
    }

    /// Rechecks an open connection after a reload, like [`Access::recheck`]. If the listener pins certificates, the client's
    /// must still be among them.
    ///
    /// # Errors
    /// The connection must be closed.
    pub fn recheck(&self, access: &Access, connected: &mut Connected) -> Result<(), AuthError> {
        if self.passes_pinning() {
            access.recheck(connected)
        } else {
            Err(AuthError::Credentials)
        }
    }

    /// Whether the listener's certificate pins, if it has any, admit this connection.
    pub fn passes_pinning(&self) -> bool {
        let (Some(config), Some(tls)) = (self.config, self.tls) else {
            return true;
        };
        let pins = &config.pinned_certs;
        pins.is_empty()
            || tls
                .peer
                .as_ref()
                .is_some_and(|peer| pins.contains(&peer.spki_sha256))
    }

    fn complete_credentials<'c>(
        &'c self,
        users: &'c Authenticator,
        mut credentials: Credentials<'c>,
    ) -> Credentials<'c> {
        if self.maps_certificates() {
            let peer = self.tls.and_then(|tls| tls.peer.as_ref());
            let user =
                peer.and_then(|peer| peer.map_to_user(|name| users.find(name), users.distinguished_names()));
            credentials.certificate = user.map_or(Certificate::UnknownUser, Certificate::User);
        }
        credentials.client.tls = self.tls.map(|tls| TlsDetails {
            version: tls.version,
            cipher: &tls.cipher,
            chain: &tls.chain,
        });
        Credentials {
            connection_type: self.connection_type,
            address: Some(self.address),
            refuses_anonymous: self.refuses_anonymous,
            ..credentials
        }
    }
}
