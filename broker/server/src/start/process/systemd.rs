//! What systemd is told of the process, where it asks for it (`Type=notify`). Elsewhere nobody is told.

use std::time::Duration;

use sd_notify::NotifyState;

/// How much longer than planned an end may take.
const MARGIN: Duration = Duration::from_secs(5);

/// Clients are served, with the configuration as it is now.
pub(in crate::start) fn ready() {
    tell(&[NotifyState::Ready]);
}

/// The configuration is read again; [`ready`] follows.
pub(in crate::start) fn reloading() {
    // Newer versions of systemd ask for the time, to tell this reload from one before.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => tell(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!("cannot notify systemd of the reload: {error}"),
    }
}

/// The process ends within this time: systemd waits as long, also where its own patience (`TimeoutStopSec`) is shorter.
pub(in crate::start) fn stopping(within: Duration) {
    let within = u32::try_from((within + MARGIN).as_micros()).unwrap_or(u32::MAX);
    tell(&[NotifyState::Stopping, NotifyState::ExtendTimeoutUsec(within)]);
}

fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify systemd: {error}");
    }
}
