//! Authenticates inbound leaf connections.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use front_common::ConnectionInfo;
use front_common::login::Endpoint;
use mainstem_auth::{CalloutDetails, Certificate, Credentials, Login};
use mainstem_core::auth::Principal;
use mainstem_core::{Conn, config};

use super::config::{LeafConfig, LeafUser};
use super::end::End;
use super::hello::Connect;
use super::session::{Connection, PendingAdmission, front};
use crate::config::NatsConfig;
use crate::error::CloseReason;
use crate::front::Front;

/// A successful login.
pub(super) struct Admission {
    pub principal: Principal,
    pub basis: Basis,
    /// The subjects that the other side does not want to receive.
    pub unwanted: Vec<String>,
}

/// How a leaf link was authenticated.
#[derive(PartialEq, Eq)]
pub(super) enum Basis {
    /// The link is outbound: this node dialed a configured remote.
    Remote,
    LeafUser(LeafUser),
    BrokerUser,
    /// No login was needed, because neither the leaf port nor the broker has users. Holds the account that the link joins.
    Open(String),
}

impl Basis {
    /// Whether the leaf port's settings still admit the link. The broker's users are checked by `Access`.
    pub(super) fn holds(&self, config: &LeafConfig) -> bool {
        match self {
            Self::Remote => true,
            Self::LeafUser(user) => config.users.contains(user),
            Self::BrokerUser => config.users.is_empty(),
            Self::Open(account) => config.users.is_empty() && config.account == *account,
        }
    }
}

pub(super) fn endpoint<'a>(
    nats: &'a NatsConfig,
    leaf: &'a LeafConfig,
    facts: &'a ConnectionInfo,
) -> Endpoint<'a> {
    let (connection_type, config) = match (&facts.ws, &nats.websocket) {
        (Some(_), Some(websocket)) => ("LEAFNODE_WS", websocket.tls.as_ref()),
        _ => ("LEAFNODE", leaf.tls.as_ref()),
    };
    Endpoint {
        connection_type,
        address: facts.peer.ip(),
        config,
        tls: facts.tls.as_deref(),
        // The `no_auth_user` applies only to clients, not to leaf links.
        refuses_anonymous: true,
        embedded: None,
    }
}

pub(super) fn start(connection: &Connection, conn: &Conn, connect: Connect) -> PendingAdmission {
    let front = front(connection);
    let fields = &connect.login;
    // If a URL has a user but no password, the peer sends it as both `user` and `auth_token`, and it may be a token.
    let is_token = fields.pass.is_empty() && fields.user == fields.auth_token;
    let signature = URL_SAFE_NO_PAD
        .decode(&fields.sig)
        .or_else(|_| STANDARD.decode(&fields.sig))
        .unwrap_or_default();
    let nonce = connection.session.borrow().nonce.clone();
    let presented = Credentials {
        user: if is_token { "" } else { &fields.user },
        password: &fields.pass,
        token: &fields.auth_token,
        nkey: &fields.nkey,
        jwt: &fields.jwt,
        signature: &signature,
        nonce: nonce.as_bytes(),
        client: CalloutDetails {
            id: conn.id(),
            name: &connect.name,
            version: &connect.version,
            protocol: connect.protocol,
            signature: &fields.sig,
            ..CalloutDetails::default()
        },
        ..Credentials::default()
    };
    let (login, basis) = authenticate(front, &connection.info, &connection.label(conn), presented);
    let login = connection.watch_login(conn, (presented.user, None), login);
    let unwanted = connect.deny_pub.unwrap_or_default();
    let front = std::sync::Arc::clone(front);
    Box::pin(async move {
        let principal = login.wait().await?;
        check_node(&front)?;
        Ok(Admission {
            principal,
            basis,
            unwanted,
        })
    })
}

/// Fails if this node cannot have leaf links now, for example because it is out of service.
pub(super) fn check_node(front: &Front) -> Result<(), End> {
    if front.is_out_of_service() {
        Err(CloseReason::OutOfService.into())
    } else {
        Ok(())
    }
}

fn authenticate(
    front: &Front,
    facts: &ConnectionInfo,
    label: &str,
    mut presented: Credentials<'_>,
) -> (Login, Basis) {
    let nats = front.config.load();
    let leaf = front.leaf.config.load();
    let endpoint = endpoint(&nats, &leaf, facts);
    let accounts = &front.node.accounts;
    if leaf.users.is_empty() {
        let open = (!front.access.users().is_required()).then(|| accounts.get_or_create(&leaf.account));
        return match open.and_then(|account| front.access.anonymous(account)) {
            Some(principal) => (Login::Done(Ok(principal)), Basis::Open(leaf.account.clone())),
            None => (
                endpoint.authenticate(&front.access, label, presented),
                Basis::BrokerUser,
            ),
        };
    }
    let find = |name: &str| leaf.users.iter().find(|user| user.name == name);
    let user = if endpoint.maps_certificates() {
        let names = leaf.users.iter().map(|user| user.name.as_str());
        let peer = endpoint.tls.and_then(|tls| tls.peer.as_ref());
        let name = peer.and_then(|peer| peer.map_to_user(|name| Some(&*find(name)?.name), names));
        presented.certificate = Certificate::User("");
        name.and_then(find)
    } else {
        let by_key = find(presented.nkey).filter(|user| user.credential == config::Credential::Nkey);
        by_key.or_else(|| find(presented.user))
    };
    let candidate = user.map(|user| {
        let account = accounts.get_or_create(&user.account);
        let principal = Principal::service(&format!("leafnode:{}", user.name), account, None);
        (&user.credential, principal)
    });
    (
        front.access.authenticate_leaf_user(label, &presented, candidate),
        user.cloned().map_or(Basis::BrokerUser, Basis::LeafUser),
    )
}
