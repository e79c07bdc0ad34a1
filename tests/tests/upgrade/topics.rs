//! Idempotent and transactional Kafka producers during a rolling upgrade.

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::kafka::{kcat, start_cluster_binary};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;

use crate::upgrade::exercise_during_upgrade;

#[test]
#[ignore = "needs an older binary: make upgrade"]
fn topics_survive_a_rolling_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let mut sent = String::new();
    exercise_during_upgrade(&mut nodes, |nodes| {
        for setting in ["enable.idempotence=true", "transactional.id=t"] {
            let line = format!("{}\n", sent.len());
            kcat(&nodes[0], &["-t", "t", "-P", "-m", "30", "-X", setting], &line)?;
            sent += &line;
        }
        // A transaction's records become visible with its marker, which can follow the answer to the commit.
        retry(WAIT_TIMEOUT, || {
            let read = kcat(&nodes[2], &["-t", "t", "-C", "-e", "-q", "-m", "30"], "")?;
            ensure!(read == sent, "sent {sent:?}, read {read:?}");
            Ok(())
        })
    })
}
