//! Configuration reload: applies the settings that can change at run time, and logs those that need a restart.

use front_common::port::Scope;
use front_nats::leaf::PreparedLeafConfig;
use mainstem_config::options::Options;
use mainstem_identity::PreparedIssuers;
use mainstem_net::config::WebsocketConfig;
use mainstem_otlp::Plan;
use tokio::time::timeout;

use super::process::{files, systemd};
use super::{Broker, NOTIFY_TIMEOUT, Reload, announce, bridges, cluster, monitoring, streams};
use crate::logging::LogHandle;

impl Broker {
    /// Rereads and applies the configuration. An invalid configuration or an unusable certificate changes nothing.
    pub(super) async fn reload(&mut self, log: &LogHandle, reload: &Reload) -> Result<(), String> {
        systemd::reloading();
        let outcome = match reload(&self.options) {
            Ok(new) => self.apply_options(new, log).await,
            Err(error) => Err(error),
        };
        match &outcome {
            Ok(()) => tracing::info!("Reloaded server configuration"),
            Err(error) => tracing::error!("Failed to reload server configuration: {error}"),
        }
        systemd::ready();
        outcome
    }

    async fn apply_options(&mut self, mut new: Options, log: &LogHandle) -> Result<(), String> {
        if self.options.auth.operator.is_some() != new.auth.operator.is_some() {
            return Err("turning operator mode on or off requires a restart".to_owned());
        }
        self.open_files.cap_connections(&mut new.nats);
        let mut needs_restart = revert_restart_only_settings(&self.options, &mut new);
        // The default of `max_pending` was sized for the largest message at startup.
        if new.nats.max_payload_bytes > self.serving.front.node.limits.max_pending_bytes {
            new.nats.max_payload_bytes = self.options.nats.max_payload_bytes;
            needs_restart.push("nats.max_payload");
        }
        if let Some(listener) = new.listeners_bypassing_client_certs().next() {
            return Err(format!(
                "{listener}.tls.plaintext_port stays open until a restart, and would admit anonymous clients"
            ));
        }
        let cluster_tls = new.cluster.tls.as_ref().map(cluster::load_tls).transpose();
        let cluster_tls = cluster_tls.map_err(|error| error.to_string())?;
        let monitoring = monitoring::tls(&new).map_err(|error| error.to_string())?;
        let nats = self.serving.prepare_reload(new.nats.clone());
        let nats = nats.map_err(|error| error.to_string())?;
        let frontends = self
            .frontends
            .prepare_reload(&new)
            .map_err(|error| error.to_string())?;
        let leaf = PreparedLeafConfig::load(&new.leaf).map_err(|error| error.to_string())?;
        let issuers = PreparedIssuers::load(&new.auth.issuers).map_err(|error| error.to_string())?;
        let telemetry = Plan::load(&new.telemetry).map_err(|error| error.to_string())?;
        let front = &self.serving.front;
        let was_open = front.access.users().admits_anonymous();
        self.frontends.identity.directory.prepare_reload().await;
        // The signing keys change first, because principals are renewed against them.
        self.frontends.identity.set_issuers(issuers, &new);
        front.access.reload(&new.auth, &front.node.accounts);
        self.frontends.identity.directory.record_configuration();
        if let (Some(resolver), Some(operator)) = (&self.frontends.identity.resolver, &new.auth.operator) {
            resolver.reload(&operator.preload);
        }
        // The frontends check their clients against the accounts that have streams, so those change first.
        if let Some(running) = &self.streams
            && new.streams.enabled
        {
            running.reload(&self.options.streams, &new);
        }
        self.serving.reload(nats).await;
        self.frontends.reload(frontends).await;
        self.leaf.reload(leaf).await;
        self.advertise_standalone_hub();
        if let Some(running) = &self.streams {
            running
                .queues
                .set_default_consumer_timeout(new.amqp.consumer_timeout_ms);
            running.queues.reauthorize().await;
        }
        let is_open = front.access.users().admits_anonymous();
        self.serving.rebind(Scope::new(is_open)).await;
        self.frontends.rebind(Scope::new(is_open)).await;
        if is_open && !was_open {
            tracing::warn!("clients can now connect without credentials");
            announce::warn_if_exposed(self);
        }
        for warning in &new.warnings {
            tracing::warn!("{warning}");
        }
        for setting in &needs_restart {
            tracing::warn!("{setting} changed in the configuration: the change takes effect after a restart");
        }
        if let (Some(sender), Some(monitoring)) = (&self.admin_tls, monitoring) {
            sender.send_replace(monitoring);
        }
        if let Some(cluster) = &self.cluster {
            cluster_tls.iter().for_each(|tls| cluster.renew_tls(tls));
            if self.is_in_service() {
                cluster.advertise_urls(&self.serving.front);
            }
        }
        self.reload_streams(&mut new).await;
        if let Some(client_only) = &self.client_only {
            client_only.tap_accounts();
        }
        if self.is_in_service() {
            bridges::apply_config(&self.bridges, &new).await;
        }
        self.telemetry.reload(telemetry);
        self.write_files(&new);
        if let Err(error) = log.reload(&new.log) {
            tracing::error!("cannot reconfigure logging: {error}");
        }
        let digest = new.config_digest.clone().unwrap_or_default();
        self.serving.front.record_reload(digest);
        self.options = new;
        self.describe_local_node();
        if self.is_in_service() {
            self.update_fixtures().await;
        }
        Ok(())
    }

    /// Starts or stops streams.
    async fn reload_streams(&mut self, new: &mut Options) {
        match (self.streams.take(), new.streams.enabled) {
            (Some(running), true) => {
                self.streams = Some(running);
                return;
            }
            (None, false) => return,
            (Some(running), false) => {
                self.stop_fixtures().await;
                // Pending pull requests that are not ended within the timeout get no notification.
                let _ = timeout(NOTIFY_TIMEOUT, running.streams.consumers().end_requests()).await;
                self.current_streams.set(None);
                running.shut_down().await;
                tracing::info!("Streams are disabled; stored data is retained");
            }
            (None, true) => match streams::start(new, &self.serving.front, &self.frontends, None).await {
                Ok(running) => {
                    self.current_streams.set(running.as_ref());
                    self.streams = running;
                }
                Err(error) => {
                    tracing::error!("Can't start JetStream: {error}");
                    // The next reload tries again.
                    new.streams.enabled = false;
                }
            },
        }
        self.serving.front.broadcast_info().await;
    }

    pub(super) fn listening(&self) -> files::Listening {
        files::Listening {
            front: self.serving.front.listening(),
            mqtt: self.frontends.mqtt.listening(),
            stomp: self.frontends.stomp.listening(),
            amqp: self.frontends.amqp.listening(),
            kafka: self.frontends.kafka.listening(),
            kafka_external: self.frontends.kafka_external.listening(),
            http: self.frontends.http.each_ref().map(|http| http.listening()),
            leafnodes: self.serving.front.leaf.listening(),
            monitoring: self.admin.addr,
            cluster: self.cluster.as_ref().map(|cluster| cluster.bound_addr),
        }
    }

    /// Moves the PID file and the ports file if their configured paths have changed.
    fn write_files(&mut self, new: &Options) {
        let paths = |options: &Options| (options.pid_file.clone(), options.ports_file_dir.clone());
        if paths(&self.options) == paths(new) {
            return;
        }
        self.files.remove();
        self.files = files::rewrite(new, &self.listening());
    }

    /// Serves the protocols whose default port has become free, and updates the alarms of the others.
    pub(super) fn open_freed_ports(&mut self) {
        self.frontends.open();
        self.describe_local_node();
        self.files = files::rewrite(&self.options, &self.listening());
    }
}

/// Names of the changed settings that need a restart.
#[derive(Default)]
struct RestartRequired(Vec<&'static str>);

impl RestartRequired {
    fn revert_if_changed<T: PartialEq + Clone>(&mut self, setting: &'static str, old: &T, new: &mut T) {
        if old != new {
            self.0.push(setting);
            new.clone_from(old);
        }
    }
}

/// Reverts changes of plaintext ports. If a `tls` section is added or removed together with its plaintext port, the entire
/// section waits for the restart.
fn revert_plaintext_ports(old: &Options, new: &mut Options, pending: &mut RestartRequired) {
    for (section, new) in new.client_tls_mut() {
        let old = old
            .client_tls()
            .find_map(|(other, tls)| (other == section).then_some(tls));
        if old.and_then(|tls| tls.plaintext_port) != new.as_ref().and_then(|tls| tls.plaintext_port) {
            pending.0.push("tls.plaintext_port");
            match (old, new) {
                (Some(old), Some(new)) => new.plaintext_port = old.plaintext_port,
                (old, new) => *new = old.cloned(),
            }
        }
    }
}

/// Whether a frontend's main port was enabled, disabled or moved.
macro_rules! port_changed {
    ($old:expr, $new:expr) => {
        $old.enabled != $new.enabled || $old.host != $new.host || $old.port != $new.port
    };
}

fn websocket_changed(old: &Option<WebsocketConfig>, new: &Option<WebsocketConfig>) -> bool {
    old.as_ref().map(|old| &old.listen) != new.as_ref().map(|new| &new.listen)
}

/// Reverts the settings in `new` that cannot change at run time, and returns the names of those that differed.
fn revert_restart_only_settings(old: &Options, new: &mut Options) -> Vec<&'static str> {
    let mut pending = RestartRequired::default();
    // These ports are already bound, and known to clients, peers and probes.
    pending.revert_if_changed("the client port", &old.nats.listen, &mut new.nats.listen);
    pending.revert_if_changed("nats.port", &old.nats.is_port_off, &mut new.nats.is_port_off);
    match (&old.nats.websocket, &mut new.nats.websocket) {
        (Some(old), Some(new)) => {
            pending.revert_if_changed("the WebSocket port", &old.listen, &mut new.listen)
        }
        (old, new) => pending.revert_if_changed("the WebSocket port", old, new),
    }
    if old.leaf.listen.is_some() != new.leaf.listen.is_some() {
        // An open port keeps its protection.
        new.leaf.tls.clone_from(&old.leaf.tls);
        new.leaf.users.clone_from(&old.leaf.users);
        new.leaf.account.clone_from(&old.leaf.account);
    }
    pending.revert_if_changed("the leaf node port", &old.leaf.listen, &mut new.leaf.listen);
    if port_changed!(old.mqtt, new.mqtt) || websocket_changed(&old.mqtt.websocket, &new.mqtt.websocket) {
        pending.revert_if_changed("the MQTT port", &old.mqtt, &mut new.mqtt);
    }
    if port_changed!(old.stomp, new.stomp) || websocket_changed(&old.stomp.websocket, &new.stomp.websocket) {
        pending.revert_if_changed("the STOMP port", &old.stomp, &mut new.stomp);
    }
    if port_changed!(old.amqp, new.amqp) {
        pending.revert_if_changed("the AMQP port", &old.amqp, &mut new.amqp);
    }
    let old_external = old.kafka.external.as_ref().map(|at| (&at.host, at.port));
    let new_external = new.kafka.external.as_ref().map(|at| (&at.host, at.port));
    if port_changed!(old.kafka, new.kafka) || old_external != new_external {
        pending.revert_if_changed("the Kafka port", &old.kafka, &mut new.kafka);
    }
    for (old, new) in old.http.iter().zip(&mut new.http) {
        if port_changed!(old, new) {
            pending.0.push("an HTTP port");
            (new.enabled, new.host, new.port) = (old.enabled, old.host.clone(), old.port);
        }
    }
    revert_plaintext_ports(old, new, &mut pending);
    pending.revert_if_changed("the monitoring port", &old.admin, &mut new.admin);
    // Peers know this node by its name, and stream placement depends on its tags.
    pending.revert_if_changed("server_name", &old.nats.server_name, &mut new.nats.server_name);
    let tls = new.cluster.tls.take();
    new.cluster.tls.clone_from(&old.cluster.tls);
    pending.revert_if_changed("cluster", &old.cluster, &mut new.cluster);
    match (&mut new.cluster.tls, tls) {
        (Some(old), Some(new)) => *old = new,
        (old, mut new) => pending.revert_if_changed("cluster tls", old, &mut new),
    }
    // Connections were assigned to the system account when they authenticated.
    pending.revert_if_changed(
        "system_account",
        &old.auth.system_account,
        &mut new.auth.system_account,
    );
    if let (Some(old), Some(new)) = (&old.auth.operator, &mut new.auth.operator) {
        pending.revert_if_changed("the account resolver", &old.resolver, &mut new.resolver);
    }
    // These limits sized the threads and their buffers at startup.
    pending.revert_if_changed(
        "max_pending and other process limits",
        &old.limits,
        &mut new.limits,
    );
    if old.cluster.listen.is_some() {
        // Peers rely on this node's replicas.
        pending.revert_if_changed("streams", &old.streams.enabled, &mut new.streams.enabled);
    }
    if old.streams.enabled && new.streams.enabled {
        pending.revert_if_changed("the data directory", &old.data_dir, &mut new.data_dir);
        pending.revert_if_changed("tiered_storage", &old.tiered_storage, &mut new.tiered_storage);
        // The store's caches and the API's domain are fixed when streams start.
        let old_api = &old.streams;
        let new_api = &mut new.streams;
        pending.revert_if_changed("streams.domain", &old_api.domain, &mut new_api.domain);
        pending.revert_if_changed("streams.strict", &old_api.strict, &mut new_api.strict);
        pending.revert_if_changed(
            "streams.max_ack_pending, streams.max_request_batch, streams.max_batch_* or streams.max_duplicate_window",
            &old_api.limits,
            &mut new_api.limits,
        );
        let streams = old.streams.with_reloadable_from(&new.streams);
        pending.revert_if_changed(
            "streams.scrub_*, stream cache sizes or streams.min_free",
            &streams,
            &mut new.streams,
        );
    }
    pending.0
}
