//! Signals, as what they ask for.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// What the process was told.
pub(in crate::start) enum Trapped {
    Interrupt,
    Terminate,
    LameDuck,
    ReopenLog,
    Reload,
}

/// The signals that the broker answers.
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

    /// The next signal. Of several that wait, the one to become a lame duck is first: SIGTERM is sent behind it.
    pub(in crate::start) async fn next(&mut self) -> Trapped {
        tokio::select! {
            biased;
            _ = self.lame_duck.recv() => Trapped::LameDuck,
            _ = self.interrupt.recv() => Trapped::Interrupt,
            _ = self.terminate.recv() => Trapped::Terminate,
            _ = self.reopen.recv() => Trapped::ReopenLog,
            _ = self.reload.recv() => Trapped::Reload,
        }
    }

    /// Returns when the process is told to stop, once more.
    pub(in crate::start) async fn another_stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
