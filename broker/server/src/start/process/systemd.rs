//! Status notifications for systemd's `Type=notify`. They are no-ops in any other environment.

use std::time::Duration;

use sd_notify::NotifyState;

/// Extra time requested beyond the planned shutdown duration.
const STOP_TIMEOUT_MARGIN: Duration = Duration::from_secs(5);

/// Reports that startup or a reload has completed.
pub(in crate::start) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports the start of a reload; [`ready`] must follow.
pub(in crate::start) fn reloading() {
    // Newer systemd versions need a timestamp to distinguish this reload from earlier ones.
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::warn!("cannot notify systemd of the reload: {error}"),
    }
}

/// Reports that the process will exit within the given time. systemd waits that long even if `TimeoutStopSec` is shorter.
pub(in crate::start) fn stopping(within: Duration) {
    let within = u32::try_from((within + STOP_TIMEOUT_MARGIN).as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::Stopping, NotifyState::ExtendTimeoutUsec(within)]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify systemd: {error}");
    }
}
