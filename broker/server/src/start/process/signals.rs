//! Maps Unix signals to broker actions.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The action that a signal requests.
pub(in crate::start) enum SignalAction {
    Interrupt,
    Terminate,
    LameDuck,
    ReopenLog,
    Reload,
}

/// Listeners for the signals that the broker handles.
pub(in crate::start) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    lame_duck: Signal,
    reopen: Signal,
    reload: Signal,
}

impl Signals {
    pub(in crate::start) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            lame_duck: signal(SignalKind::user_defined2())?,
            reopen: signal(SignalKind::user_defined1())?,
            reload: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal. If several are pending, the lame duck signal comes first, because launchers send SIGTERM right
    /// after it.
    pub(in crate::start) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            biased;
            _ = self.lame_duck.recv() => SignalAction::LameDuck,
            _ = self.interrupt.recv() => SignalAction::Interrupt,
            _ = self.terminate.recv() => SignalAction::Terminate,
            _ = self.reopen.recv() => SignalAction::ReopenLog,
            _ = self.reload.recv() => SignalAction::Reload,
        }
    }

    /// Waits for the next SIGINT or SIGTERM.
    pub(in crate::start) async fn next_stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
