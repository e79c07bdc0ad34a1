//! STOMP-specific parts of the shared [`front_queues::Front`]: listener ports, extra state, and close reasons for a reload or
//! shutdown.

use std::rc::Rc;

use arc_swap::ArcSwapOption;
use front_common::ports::Ports;
use front_queues::Protocol;
use mainstem_core::Conn;
use mainstem_core::auth::Connected;
use mainstem_streams::ClientOnlyNode;
use wire_stomp::Limits;

use crate::config::{DEFAULT_PORT, StompConfig};
use crate::connection::Connection;
use crate::connection::dispatch::Session;
use crate::consume::subscribe;
use crate::error::{CloseReason, Kind};

/// Maximum frame size before authentication.
const MAX_UNAUTHENTICATED_BYTES: usize = 64 << 10;

pub type Front = front_queues::Front<Session>;

#[derive(Default)]
pub struct State {
    /// Set on a client-only cluster node, which stores no streams.
    pub client_only_node: ArcSwapOption<ClientOnlyNode>,
}

/// Returns the parser limits for a client before or after authentication.
pub(crate) fn limits(front: &Front, is_authenticated: bool) -> Limits {
    let config = front.config.load();
    let max_bytes = if is_authenticated {
        usize::MAX
    } else {
        MAX_UNAUTHENTICATED_BYTES
    };
    let may_have_token = !is_authenticated && front.access.users().accepts_tokens();
    let token_bytes = if may_have_token {
        mainstem_auth::MAX_TOKEN_BYTES
    } else {
        0
    };
    Limits {
        max_frame_bytes: config.max_frame_bytes.saturating_add(token_bytes).min(max_bytes),
        max_line_bytes: config.max_header_bytes.saturating_add(token_bytes),
        max_headers: config.max_headers,
    }
}

impl Protocol for Session {
    type Config = StompConfig;
    type State = State;
    type OtherVersion = Self;
    const CONNECTION_TYPES: [&'static str; 2] = ["STOMP", "STOMP_WS"];

    fn is_enabled(config: &StompConfig) -> bool {
        config.enabled
    }

    fn ports(config: &StompConfig) -> Ports<'_> {
        Ports {
            protocol: "STOMP",
            host: config.host.as_deref(),
            port: config.port,
            default_port: DEFAULT_PORT,
            tls: config.tls.as_ref(),
            websocket: config.websocket.as_ref(),
            subprotocols: &["v12.stomp", "v11.stomp", "v10.stomp"],
        }
    }

    fn write_deadline_ms(config: &StompConfig) -> u64 {
        config.write_deadline_ms
    }

    fn connected(&mut self) -> Option<&mut Connected> {
        Some(&mut self.client.as_mut()?.principal)
    }

    fn reauthorize(connection: &Connection, conn: &Rc<Conn>) -> Result<(), String> {
        if subscribe::recheck_permissions(connection, conn) {
            Ok(())
        } else {
            Err("a subscription is no longer authorized".to_owned())
        }
    }

    fn revoked_reason(why: String) -> CloseReason {
        CloseReason::refused(why)
    }

    fn shutdown_reason() -> CloseReason {
        let why = "server is shutting down: reconnect to another node";
        CloseReason::with_error(Kind::Stopping, why, None)
    }
}
