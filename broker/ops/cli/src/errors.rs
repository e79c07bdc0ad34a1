//! Explains why a command failed, from the server's asynchronous errors and from an error's chain of causes.

use anyhow::{Result, anyhow};
use tokio::sync::watch;

use crate::exit::{Exit, Failure};
use crate::{Server, escape};

/// How the server's error for a denied publish or subscription begins. A denied request gets no response.
const DENIAL: &str = "Permissions Violation";
/// The NATS client's error text for a JetStream request that has no responders.
const NO_RESPONDERS: &str = "requested JetStream resource does not exist";
/// The redundant error messages that the NATS client and Tokio chain together for a single timeout.
const TIMEOUT_CAUSES: [&str; 4] = [
    "timed out",
    "request timed out",
    "deadline has elapsed",
    "didn't receive ack in time",
];

/// The server's denial of a publish or a subscription.
#[derive(Debug, thiserror::Error)]
#[error("{}{}", .0, denial_hint(.0))]
pub struct Denied(String);

fn denial_hint(denial: &str) -> &'static str {
    if denial.contains("Subscription to \"_INBOX.") {
        ": the user needs permission to subscribe to _INBOX.> for responses; the request may have taken effect"
    } else if denial.contains("Publish to \"$JS.") {
        ": the user needs permission for this subject, and for what the command reads or changes"
    } else {
        ""
    }
}

/// Records the server's latest error. Never overwrites a subscription denial, which the server reports only once.
pub fn record(last_error: &watch::Sender<String>, error: String) {
    if !last_error.borrow().contains("Violation for Subscription") {
        last_error.send_replace(error);
    }
}

impl Server {
    /// Runs `work`, and fails with [`Denied`] as soon as the server denies a subject that contains `subject`. Every command is
    /// already wrapped in this call with `""`, so call it again only to handle a denial without ending the command.
    pub(crate) async fn unless_denied<T>(
        &self,
        subject: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.unless_error(|text| text.contains(DENIAL) && text.contains(subject), work)
            .await
    }

    /// Runs `work`, but fails as soon as the server sends any error.
    pub(crate) async fn unless_refused<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.unless_error(|text| !text.is_empty(), work).await
    }

    /// Runs `work` until the server sends a fatal error. `work` is polled first, so if calls are nested, only
    /// the innermost sees the error.
    async fn unless_error<T>(
        &self,
        is_fatal: impl Fn(&String) -> bool,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut errors = self.last_server_error.subscribe();
        tokio::select! {
            biased;
            outcome = work => {
                if outcome.is_err() || !is_fatal(&self.last_server_error.borrow()) {
                    return outcome;
                }
            }
            _ = errors.wait_for(&is_fatal) => {}
        }
        let text = self.last_server_error.send_replace(String::new());
        Err(if text.contains(DENIAL) {
            Denied(text).into()
        } else {
            anyhow!(text)
        })
    }
}

/// Converts a command's error to a [`Failure`]. Adds a hint if the JetStream domain given with `--domain` did not respond.
pub fn failure(error: &anyhow::Error, domain: Option<&str>) -> Failure {
    let text = describe(error);
    let unreached = domain.filter(|_| text.contains(NO_RESPONDERS));
    let mut failure = Failure::new(Exit::General, text);
    failure.lines.extend(unreached.map(|domain| {
        format!(
            "no responders in domain {domain:?}: check its name, that its leaf link is up, and that the link permits the request"
        )
    }));
    failure
}

/// Formats an error with its causes, escaped for the terminal. Omits causes that an outer message already quotes, and names a
/// timeout once.
pub fn describe(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    let parts: Vec<&str> = text.split(": ").collect();
    let is_timeout = |part: &&str| TIMEOUT_CAUSES.contains(part);
    let parts = parts.chunk_by(|one, next| is_timeout(one) && is_timeout(next));
    let parts = parts.map(|run| match run {
        [only] if *only != "deadline has elapsed" => only,
        _ => "request timed out (--timeout)",
    });
    escape::lines(&parts.collect::<Vec<_>>().join(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_named_once() {
        let error = anyhow!("timed out: request timed out: deadline has elapsed").context("cannot open b");
        assert_eq!(describe(&error), "cannot open b: request timed out (--timeout)");
        let error = anyhow!("timed out").context("cannot connect to h:1");
        assert_eq!(describe(&error), "cannot connect to h:1: timed out");
    }
}
