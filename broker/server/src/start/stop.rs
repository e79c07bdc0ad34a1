//! Signal handling of a running broker, and its three ways of stopping: drain, lame duck mode, or immediately.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use front_common::port::Scope;
use front_nats::CloseReason;
use mainstem_config::options::Personality;

use super::cluster::ClusterNode;
use super::config_watcher::ConfigWatcher;
use super::process::signals::{SignalAction, Signals};
use super::process::systemd;
use super::service_state::ServiceStates;
use super::streams::RunningStreams;
use super::{Broker, NOTIFY_TIMEOUT, Reload};
use crate::logging::LogHandle;

impl Broker {
    pub(super) async fn handle_signals(
        &mut self,
        signals: &mut Signals,
        mut config_watcher: ConfigWatcher,
        log: &LogHandle,
        reload: &Reload,
    ) -> ExitCode {
        let mut service_states = ServiceStates::of(self.streams.as_ref());
        let directory = Arc::clone(&self.frontends.identity.directory);
        let oidc = Arc::clone(&self.frontends.identity.oidc);
        let front = Arc::clone(&self.serving.front);
        loop {
            let scope = Scope::new(front.access.users().admits_anonymous());
            let trapped = tokio::select! {
                () = self.frontends.retry_blocked_ports(&self.options, scope) => {
                    self.open_freed_ports();
                    continue;
                }
                () = front.access.next_account_change(&front.node.accounts) => {
                    self.enforce_access().await;
                    continue;
                }
                revision = directory.next_unenforced() => {
                    self.enforce_directory(revision).await;
                    continue;
                }
                () = oidc.next_withdrawal() => {
                    front.access.invalidate_principals(&front.node.accounts);
                    self.enforce_access().await;
                    continue;
                }
                state = service_states.next() => {
                    self.apply_service_state(state).await;
                    continue;
                }
                Some(requester) = self.system.next_reload() => {
                    // The requester may have stopped waiting.
                    let _ = requester.send(self.reload(log, reload).await);
                    continue;
                }
                trapped = signals.next() => trapped,
                () = config_watcher.next_change(&self.options, reload) => SignalAction::Reload,
            };
            match trapped {
                SignalAction::Interrupt | SignalAction::Terminate
                    if self.options.personality == Personality::Mainstem =>
                {
                    tokio::select! {
                        () = self.drain() => {}
                        () = signals.next_stop() => tracing::info!("shutting down immediately"),
                    }
                    return ExitCode::SUCCESS;
                }
                SignalAction::Interrupt => {
                    tracing::info!("Trapped \"interrupt\" signal");
                    return ExitCode::SUCCESS;
                }
                SignalAction::Terminate => {
                    tracing::info!("Trapped \"terminated\" signal");
                    return ExitCode::SUCCESS;
                }
                SignalAction::LameDuck => {
                    tokio::select! {
                        () = self.lame_duck() => {}
                        () = wait_for_interrupt(signals, log) => {}
                    }
                    return ExitCode::SUCCESS;
                }
                SignalAction::ReopenLog => reopen_log(log),
                // A failure has been logged.
                SignalAction::Reload => drop(self.reload(log, reload).await),
            }
        }
    }

    /// Waits until the Raft groups can do without this node, and then drains the clients, all within `drain_timeout`.
    async fn drain(&mut self) {
        let began = Instant::now();
        let timeout = Duration::from_millis(self.options.drain_timeout_ms);
        systemd::stopping(timeout);
        self.begin_shutdown().await;
        self.wait_for_quorum_without_self(timeout / 2).await;
        self.stop_advertising();
        self.leaf.drain().await;
        let remaining = timeout.saturating_sub(began.elapsed());
        tracing::info!("draining connections for at most {} ms", remaining.as_millis());
        tokio::join!(self.frontends.drain(remaining), self.serving.drain(remaining));
        report_dropped_clients(self.streams.as_ref(), self.cluster.as_ref());
    }

    /// Like [`drain`](Self::drain), but with nats-server's lame duck behavior and timeouts.
    async fn lame_duck(&mut self) {
        let began = Instant::now();
        let config = self.serving.front.config.load_full();
        let duration = Duration::from_millis(config.lame_duck_duration_ms);
        systemd::stopping(duration);
        let grace = Duration::from_millis(config.lame_duck_grace_ms);
        self.begin_shutdown().await;
        self.wait_for_quorum_without_self(duration / 2).await;
        tracing::info!("Entering lame duck mode, stop accepting new clients");
        self.stop_advertising();
        self.leaf.drain().await;
        let remaining = duration.saturating_sub(began.elapsed());
        let report = || report_dropped_clients(self.streams.as_ref(), self.cluster.as_ref());
        tokio::join!(
            self.frontends.drain(remaining),
            self.serving.run_lame_duck(remaining, grace, report)
        );
    }

    /// Tells the queues that consumers now leave because of the shutdown, and stops the embedded clients.
    async fn begin_shutdown(&mut self) {
        if let Some(running) = &self.streams {
            running.queues.begin_shutdown();
        }
        self.stop_fixtures().await;
        self.bridges.stop().await;
    }

    /// Marks the node as not ready, and stops advertising it to the cluster's clients.
    fn stop_advertising(&self) {
        self.system.announce_lame_duck();
        self.readiness.mark_leaving();
        if let Some(cluster) = &self.cluster {
            cluster.withdraw_urls();
        }
    }

    /// Waits until all groups have a quorum without this node.
    async fn wait_for_quorum_without_self(&self, timeout: Duration) {
        let Some(streams) = &self.streams else { return };
        let controller = streams.streams.controller();
        // A removed node's view of its groups is outdated.
        if controller.is_removed() {
            return;
        }
        let left = tokio::time::timeout(timeout, controller.wait_until_safe_to_stop()).await;
        if left.is_err() {
            tracing::warn!("some groups will have no quorum while this node is down");
        }
    }

    pub(super) async fn stop(mut self) {
        tracing::info!("Initiating Shutdown...");
        self.begin_shutdown().await;
        self.serving.stop_accepting().await;
        self.frontends.drain(NOTIFY_TIMEOUT).await;
        if let Some(streams) = &self.streams {
            // Pending pull requests that are not ended within the timeout only see their connection close.
            let _ = tokio::time::timeout(NOTIFY_TIMEOUT, streams.streams.consumers().end_requests()).await;
        }
        self.telemetry.stop_metrics().await;
        self.leaf.stop().await;
        self.system.announce_shutdown().await;
        self.serving.close_all(&CloseReason::ServerShutdown).await;
        report_dropped_clients(self.streams.as_ref(), self.cluster.as_ref());
        self.system.flush().await;
        self.readiness.mark_leaving();
        self.stop_admin.send_replace(true);
        if let Some(streams) = &self.streams {
            streams.stop().await;
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.stop().await;
        }
        self.stop_workers.send_replace(true);
        while self.workers.iter().any(|worker| !worker.is_finished()) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.admin.stopped().await;
        self.files.remove();
        self.telemetry.stop().await;
        tracing::info!("Server Exiting..");
    }
}

/// Tells the consumers on all nodes that this node has disconnected NATS clients, which may have missed deliveries.
pub(super) fn report_dropped_clients(running: Option<&RunningStreams>, cluster: Option<&ClusterNode>) {
    if let Some(running) = running {
        running.streams.consumers().on_clients_dropped();
    }
    if let Some(cluster) = cluster {
        mainstem_streams::announce_dropped_clients(&cluster.transport);
    }
}

/// Handles signals during lame duck mode, until SIGINT. SIGTERM is ignored, because launchers send it right after SIGUSR2.
async fn wait_for_interrupt(signals: &mut Signals, log: &LogHandle) {
    loop {
        match signals.next().await {
            SignalAction::Interrupt => return tracing::info!("Trapped \"interrupt\" signal"),
            SignalAction::Terminate => {
                tracing::info!("Trapped \"terminated\" signal, ignored in lame duck mode");
            }
            SignalAction::LameDuck => {}
            SignalAction::ReopenLog => reopen_log(log),
            SignalAction::Reload => tracing::warn!("configuration reload ignored in lame duck mode"),
        }
    }
}

fn reopen_log(log: &LogHandle) {
    match log.reopen() {
        Ok(_) => tracing::info!("File log re-opened"),
        Err(error) => tracing::error!("cannot reopen the log file: {error}"),
    }
}
