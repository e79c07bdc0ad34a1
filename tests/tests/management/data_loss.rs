//! Changes that can delete messages need a confirmation, and a purge does not stop halfway.

use anyhow::Result;
use mainstem_tests::kafka;
use serde_json::{Value, json};

use super::commands::{run_failing, run_json, run_notes, run_ok};
use super::support::Api;

#[test]
fn commands_need_force_for_a_change_that_can_delete_messages() -> Result<()> {
    let server = kafka::start("")?;
    for line in [
        "topic create t",
        "topic create tiered --config remote.storage.enable=true",
        "stream create s --subjects s",
        "kv create b --history 3",
        "queue declare q",
        "policy set loose ^q max-length=9 overflow=reject-publish --priority 1",
        "policy set strict ^q message-ttl=5",
        "topic update tiered --config remote.log.delete.on.disable=true",
    ] {
        run_ok(&server, line)?;
    }
    for (line, cause) in [
        (
            "topic update t --config retention.bytes=1MB",
            "retention.bytes is lower",
        ),
        (
            "topic update tiered --config remote.storage.enable=FALSE",
            "tiered storage",
        ),
        ("stream update s --max-msgs 1", "max_messages is lower"),
        ("kv update b --history 1", "history is lower"),
        ("policy update loose --unset overflow", "for queue \"q\""),
        ("policy rm loose", "message-ttl is lower"),
    ] {
        // The second refusal shows that the first changed nothing.
        for _ in 0..2 {
            let errors = run_failing(&server, line)?;
            assert!(
                errors.contains(cause) && errors.contains("needs --force"),
                "{line}: {errors}"
            );
        }
        run_ok(&server, &format!("{line} --force"))?;
    }
    run_ok(&server, "topic update t --config retention.bytes=2MB")?;
    run_ok(&server, "stream update s --max-msgs 2").map(drop)
}

#[test]
fn the_admin_api_refuses_data_loss_on_request() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    api.create(
        "topics",
        &json!({"name": "t", "settings": {"remote.storage.enable": "true"}}),
    )?;
    api.create("streams", &json!({"name": "s"}))?;
    api.create("queues", &json!({"name": "q"}))?;
    let untiered = json!({"remote.storage.enable": "false", "remote.log.delete.on.disable": "true "});
    for (method, path, body) in [
        ("PATCH", "topic?name=t", json!({"settings": untiered})),
        ("PATCH", "stream?name=s", json!({"max_age_seconds": 600})),
        (
            "PUT",
            "policy?name=p",
            json!({"pattern": "^q", "definition": {"max-length": 1}}),
        ),
    ] {
        let guarded = format!("{path}&refuse_data_loss=true");
        for _ in 0..2 {
            assert_eq!(api.refusal_status(method, &guarded, &body)?, 428, "{path}");
        }
        // Once the change is made, repeating it deletes nothing more.
        for path in [path, &guarded] {
            api.0.json(method, &format!("/api/v1/{path}"), &body)?.ok()?;
        }
    }
    Ok(())
}

#[test]
fn deleting_a_dead_letter_topic_names_its_group() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    run_ok(
        &server,
        "topic create dead --config errors.deadletterqueue.group.enable=true",
    )?;
    assert_eq!(api.get("topic?name=dead")?["deletion_warning"], Value::Null);
    let settings = json!({"name": "workers", "config": {"errors.deadletterqueue.topic.name": "dead"}});
    let change = json!({"action": "create", "kind": "group", "name": "workers", "diff": [], "data_loss": [], "settings": settings});
    api.create("apply/change", &json!({"set": "groups", "change": change}))?;
    for text in [
        api.get("topic?name=dead")?["deletion_warning"].to_string(),
        run_failing(&server, "topic rm dead")?,
        run_notes(&server, "topic rm dead --force")?,
    ] {
        assert!(
            text.contains("dead-letter topic of group") && text.contains("workers"),
            "{text}"
        );
    }
    Ok(())
}

#[test]
fn a_purge_deletes_nothing_while_a_partition_has_no_leader() -> Result<()> {
    let mut nodes = kafka::start_balanced_cluster()?;
    run_ok(&nodes[0], "topic create t --partitions 12 --replicas 1")?;
    for key in 0..24 {
        run_ok(&nodes[0], &format!("topic produce t v --key {key}"))?;
    }
    nodes.truncate(2);
    let errors = run_failing(&nodes[0], "topic purge t --force --timeout 30s")?;
    assert!(
        errors.contains("nothing was deleted, because partition"),
        "{errors}"
    );
    let info = run_json(&nodes[0], "topic info t --timeout 30s")?;
    let partitions = info["partitions"].as_array().into_iter().flatten();
    let starts = Vec::from_iter(partitions.filter_map(|partition| partition["start"].as_u64()));
    assert!(
        !starts.is_empty() && starts.iter().all(|start| *start == 0),
        "{info}"
    );
    Ok(())
}
