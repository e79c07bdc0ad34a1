//! Format 2 is written only once all nodes support it. From then on, older nodes are rejected.

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::kafka::{kcat, start_cluster_binary};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};

use crate::upgrade::UPGRADE_STEPS;

#[tokio::test]
#[ignore = "needs the last binary of level 1: make upgrade FROM=ba538af"]
async fn topics_survive_a_rolling_upgrade_to_format_2() -> Result<()> {
    let previous = binaries::previous()?.canonicalize()?;
    let new = binaries::broker()?.canonicalize()?;
    let mut nodes = start_cluster_binary(&previous)?;
    let mut sent = String::new();
    let mut produce_and_verify = |node: &Server, setting: &str| {
        let line = format!("{}\n", sent.len());
        kcat(node, &["-t", "t", "-P", "-m", "30", "-X", setting], &line)?;
        sent += &line;
        assert_eq!(kcat(node, &["-t", "t", "-C", "-e", "-q", "-m", "30"], "")?, sent);
        anyhow::Ok(())
    };
    let is_logged = |nodes: &[Server], needle| nodes.iter().any(|node| node.log().contains(needle));
    for (node, is_upgrade) in UPGRADE_STEPS {
        produce_and_verify(&nodes[node], "enable.idempotence=true")?;
        assert!(!is_logged(&nodes, "is now in use"));
        nodes[node].set_program(if is_upgrade { &new } else { &previous });
        nodes[node].restart(Signal::TERM)?;
    }
    produce_and_verify(&nodes[0], "transactional.id=t")?;
    until("the new format is logged", async || {
        Ok(is_logged(&nodes, "format version 7 is now in use").then_some(()))
    })
    .await?;
    nodes[2].set_program(&previous);
    assert!(
        nodes[2].restart(Signal::TERM).is_err(),
        "it can not read its folder"
    );
    nodes[2].await_exit()?;
    let [data_dir, backup] = ["mainstem-data", "aside"].map(|name| nodes[2].dir().join(name));
    std::fs::rename(&data_dir, &backup)?;
    nodes[2].start_again()?;
    until("it is turned away", async || {
        Ok(is_logged(&nodes, "uses format version 7: upgrade it").then_some(()))
    })
    .await?;
    // The old binary's failed start left the data directory intact.
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    std::fs::remove_dir_all(&data_dir)?;
    std::fs::rename(&backup, &data_dir)?;
    nodes[2].set_program(&new);
    nodes[2].start_again()?;
    nodes[2].await_ready()?;
    produce_and_verify(&nodes[2], "transactional.id=t")
}
