//! Builds and sends CONNECT packets.

use std::net::SocketAddr;

use anyhow::{Result, bail, ensure};

use super::{Packet, Properties, Publish, Value, Version, Wire, frame, id, text};

/// Builder for a CONNECT packet. The default is a clean session that ends with the connection.
#[derive(Clone, Debug)]
pub struct Login {
    pub version: Version,
    client_id: String,
    clean: bool,
    keep_alive_s: u16,
    will: Option<Publish>,
    user: Option<(String, String)>,
    properties: Properties,
}

impl Login {
    #[must_use]
    pub fn new(version: Version, client_id: &str) -> Self {
        Self {
            version,
            client_id: client_id.to_owned(),
            clean: true,
            keep_alive_s: 60,
            will: None,
            user: None,
            properties: Properties::default(),
        }
    }

    #[must_use]
    pub fn v5(client_id: &str) -> Self {
        Self::new(Version::V5, client_id)
    }

    /// Resumes any existing session and keeps it after disconnecting; in MQTT 5, for one hour.
    #[must_use]
    pub fn persistent(self) -> Self {
        self.persistent_for(3600)
    }

    /// Like [`Login::persistent`], with a session expiry of `seconds`. The expiry applies only to MQTT 5.
    #[must_use]
    pub fn persistent_for(self, seconds: u32) -> Self {
        let login = Self { clean: false, ..self };
        match login.version {
            Version::V5 => login.with(id::SESSION_EXPIRY, seconds),
            _ => login,
        }
    }

    /// Sets Clean Start, which discards any existing session.
    #[must_use]
    pub fn clean(self) -> Self {
        Self { clean: true, ..self }
    }

    #[must_use]
    pub fn keep_alive(self, seconds: u16) -> Self {
        Self {
            keep_alive_s: seconds,
            ..self
        }
    }

    #[must_use]
    pub fn will(self, will: Publish) -> Self {
        Self {
            will: Some(will),
            ..self
        }
    }

    #[must_use]
    pub fn user(self, name: &str, password: &str) -> Self {
        Self {
            user: Some((name.to_owned(), password.to_owned())),
            ..self
        }
    }

    #[must_use]
    pub fn with(mut self, id: u8, value: impl Into<Value>) -> Self {
        self.properties = self.properties.with(id, value);
        self
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let is_v5 = self.version == Version::V5;
        let protocol = if self.version == Version::V3_1 {
            "MQIsdp"
        } else {
            "MQTT"
        };
        let mut flags = u8::from(self.clean) << 1;
        let mut payload = text(&self.client_id);
        if let Some(will) = &self.will {
            flags |= 1 << 2 | will.qos << 3 | u8::from(will.retain) << 5;
            if is_v5 {
                payload.extend(will.properties.encode());
            }
            payload.extend([text(&will.topic), text(&will.payload)].concat());
        }
        if let Some((name, password)) = &self.user {
            flags |= 3 << 6;
            payload.extend([text(name), text(password)].concat());
        }
        let mut body = text(protocol);
        body.extend([self.version as u8, flags]);
        body.extend(self.keep_alive_s.to_be_bytes());
        if is_v5 {
            body.extend(self.properties.encode());
        }
        body.extend(payload);
        frame(0x10, &body)
    }

    /// Connects and expects a successful CONNACK.
    ///
    /// # Errors
    /// The connection fails or is refused.
    pub async fn connect(&self, address: SocketAddr) -> Result<Wire> {
        let mut wire = Wire::open(address, self.version).await?;
        wire.send(self.encode()).await?;
        match wire.packet().await? {
            Packet::Connack {
                session_present,
                code: 0,
                properties,
            } => {
                wire.session_present = session_present;
                wire.connack_properties = properties;
                Ok(wire)
            }
            other => bail!("{:?} got {other:?}", self.client_id),
        }
    }

    /// Connects and expects a refusal followed by a close. Returns the CONNACK code.
    ///
    /// # Errors
    /// The server accepts the client, or keeps the connection open.
    pub async fn expect_refusal(&self, address: SocketAddr) -> Result<u8> {
        let mut wire = Wire::open(address, self.version).await?;
        wire.send(self.encode()).await?;
        let packet = wire.packet().await?;
        let Packet::Connack { code, .. } = packet else {
            bail!("no CONNACK, but {packet:?}")
        };
        ensure!(code > 0, "{:?} got in", self.client_id);
        wire.await_close().await?;
        Ok(code)
    }
}
