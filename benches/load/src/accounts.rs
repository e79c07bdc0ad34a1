//! Benchmarks of Core NATS through imports and a subject mapping. The broker needs the accounts of `benches/accounts.conf`.

use anyhow::Result;

use crate::Target;
use crate::address::Login;
use crate::flow::Flow;
use crate::progress::Progress;
use crate::report::Report;
use crate::request::RequestReply;

/// User name and password for the account that imports the stream, exports the service and has the mapping.
const RECEIVER: &str = "receiver";
/// The source subject of the subject mapping.
const OLD_SUBJECT: &str = "older";

/// A benchmark whose messages change their account or subject on the way.
#[derive(Clone, Debug)]
pub enum Crossing {
    Import(Flow),
    Mapping(Flow),
    Service(RequestReply),
}

impl Crossing {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses or closes a connection, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let mut receivers = target.clone();
        for address in &mut receivers.addresses {
            address.login = Login::User {
                name: RECEIVER.to_owned(),
                password: RECEIVER.to_owned(),
            };
        }
        let report = match self {
            Self::Import(flow) => flow.run_between((flow, target), &receivers, progress),
            Self::Mapping(flow) => {
                let sent = Flow {
                    subject: OLD_SUBJECT.to_owned(),
                    ..flow.clone()
                };
                flow.run_between((&sent, &receivers), &receivers, progress)
            }
            Self::Service(requests) => requests.run_between(target, &receivers, progress),
        };
        Ok(Report {
            work: self.title(),
            ..report?
        })
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        match self {
            Self::Import(flow) => format!("{}, through an import", flow.title()),
            Self::Mapping(flow) => format!("{}, through a mapping", flow.title()),
            Self::Service(requests) => format!("{}, through an import", requests.title()),
        }
    }
}
