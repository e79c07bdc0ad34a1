//! Format 2 is written only once all nodes support it. From then on, older nodes are rejected.

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::kafka::{kcat, start_cluster_of};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};

use crate::STEPS;

#[tokio::test]
#[ignore = "needs the last binary of level 1: make upgrade FROM=ba538af"]
async fn topics_stand_a_rolling_upgrade_to_level_2() -> Result<()> {
    let (previous, new) = (
        binaries::previous()?.canonicalize()?,
        binaries::broker()?.canonicalize()?,
    );
    let (mut nodes, mut sent) = (start_cluster_of(&previous)?, String::new());
    let mut go_on = |node: &Server, setting: &str| {
        let line = format!("{}\n", sent.len());
        kcat(node, &["-t", "t", "-P", "-m", "30", "-X", setting], &line)?;
        sent += &line;
        assert_eq!(kcat(node, &["-t", "t", "-C", "-e", "-q", "-m", "30"], "")?, sent);
        anyhow::Ok(())
    };
    let is_said = |nodes: &[Server], what| nodes.iter().any(|node| node.log().contains(what));
    for (node, is_upgrade) in STEPS {
        go_on(&nodes[node], "enable.idempotence=true")?;
        assert!(!is_said(&nodes, "format version 2 is now in use"));
        nodes[node].set_program(if is_upgrade { &new } else { &previous });
        nodes[node].restart(Signal::TERM)?;
    }
    go_on(&nodes[0], "transactional.id=t")?;
    until("the new format is logged", async || {
        Ok(is_said(&nodes, "format version 2 is now in use").then_some(()))
    })
    .await?;
    nodes[2].set_program(&previous);
    assert!(
        nodes[2].restart(Signal::TERM).is_err(),
        "it can not read its folder"
    );
    nodes[2].await_exit()?;
    let [folder, aside] = ["mainstem-data", "aside"].map(|name| nodes[2].folder().join(name));
    std::fs::rename(&folder, &aside)?;
    nodes[2].start_again()?;
    until("it is turned away", async || {
        Ok(is_said(&nodes, "uses format version 5: upgrade it").then_some(()))
    })
    .await?;
    // The old binary's failed start left the data directory intact.
    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    std::fs::remove_dir_all(&folder)?;
    std::fs::rename(&aside, &folder)?;
    nodes[2].set_program(&new);
    nodes[2].start_again()?;
    nodes[2].await_ready()?;
    go_on(&nodes[2], "transactional.id=t")
}
