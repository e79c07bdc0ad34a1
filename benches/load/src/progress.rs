//! A progress bar on standard error, shown only on a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar that is drawn only on a terminal.
    #[must_use]
    pub fn on_terminal() -> Self {
        // indicatif draws nothing if standard error is not a terminal.
        Self(ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr()))
    }

    #[must_use]
    pub fn hidden() -> Self {
        Self(ProgressBar::hidden())
    }

    /// Starts a phase labeled `what`, with `total` steps if that is known.
    pub fn begin(&self, what: &str, total: Option<u64>) {
        let template = match total {
            Some(_) => "{msg} [{bar:30}] {human_pos}/{human_len} {per_sec}",
            None => "{msg} {spinner} {human_pos} {elapsed}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.0.set_style(style);
        }
        self.0.reset();
        self.0.set_message(what.to_owned());
        match total {
            Some(total) => self.0.set_length(total),
            None => self.0.unset_length(),
        }
    }

    /// Sets the number of completed steps.
    pub fn set_position(&self, done: u64) {
        self.0.set_position(done);
    }

    /// Clears the bar.
    pub fn end(&self) {
        self.0.finish_and_clear();
    }
}

/// Interval between progress updates.
pub const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
