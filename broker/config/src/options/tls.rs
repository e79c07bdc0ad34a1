//! The `tls` sections of all client listeners.

use mainstem_net::config::TlsConfig;

use super::Options;

/// Each configured listener's section and its `tls` field, borrowed with `&` or `&mut`.
macro_rules! listeners {
    ($options:ident, $($borrow:tt)+) => {{
        let mut all = vec![
            ("nats", $($borrow)+ $options.nats.tls),
            ("mqtt", $($borrow)+ $options.mqtt.tls),
            ("stomp", $($borrow)+ $options.stomp.tls),
            ("amqp", $($borrow)+ $options.amqp.tls),
            ("kafka", $($borrow)+ $options.kafka.tls),
            ("leafnodes", $($borrow)+ $options.leaf.tls),
        ];
        for (section, websocket) in [
            ("nats.websocket", $($borrow)+ $options.nats.websocket),
            ("mqtt.websocket", $($borrow)+ $options.mqtt.websocket),
            ("stomp.websocket", $($borrow)+ $options.stomp.websocket),
        ] {
            if let Some(websocket) = websocket {
                all.push((section, $($borrow)+ websocket.tls));
            }
        }
        if let Some(external) = $($borrow)+ $options.kafka.external {
            all.push(("kafka.external", $($borrow)+ external.tls));
        }
        for http in $($borrow)+ $options.http {
            all.push((http.api.section(), $($borrow)+ http.tls));
        }
        all
    }};
}

impl Options {
    /// The listeners that have TLS, by their section.
    pub fn client_tls(&self) -> impl Iterator<Item = (&'static str, &TlsConfig)> {
        let all = listeners!(self, &).into_iter();
        all.filter_map(|(section, tls)| Some((section, tls.as_ref()?)))
    }

    pub fn client_tls_mut(&mut self) -> Vec<(&'static str, &mut Option<TlsConfig>)> {
        listeners!(self, &mut)
    }

    /// Listeners that require a client certificate, but whose plaintext port would admit clients without any credentials.
    pub fn listeners_bypassing_client_certs(&self) -> impl Iterator<Item = &'static str> {
        let is_open = crate::is_auth_disabled(&self.auth) || self.auth.no_auth_user.is_some();
        let is_websocket_open = self
            .nats
            .websocket
            .as_ref()
            .is_some_and(|ws| ws.no_auth_user.is_some());
        self.client_tls()
            .filter(|(_, tls)| tls.plaintext_port.is_some() && (tls.verify || tls.verify_and_map))
            .map(|(section, _)| section)
            .filter(move |section| is_open || (is_websocket_open && *section == "nats.websocket"))
    }
}
