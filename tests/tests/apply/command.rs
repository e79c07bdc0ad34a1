//! What all kinds of resources share: reading files, plans, concurrent edits, sets and pruning.

use anyhow::Result;
use mainstem_tests::http::Client;
use serde_json::{Value, json};

use super::{Cli, start};

const STREAM: &str = "streams:\n  - name: A\n    subjects: [a]\n";
const QUEUE: &str = "queues:\n  - name: q\n";
const PRUNE: &str = "--set one --prune --allow-data-loss";

#[test]
fn encodings_and_layouts_give_the_same_plan() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let plain = format!("{STREAM}{QUEUE}");
    let plan = cli.expect(&plain, "--dry-run", 0, "2 to create")?;
    for variant in [
        plain.replace('\n', "\r\n"),
        format!("\u{feff}{plain}"),
        format!("---\n{QUEUE}---\n# empty\n---\n{STREAM}...\n"),
    ] {
        assert_eq!(cli.expect(&variant, "--check", 2, "")?, plan);
    }
    let directory = tempfile::tempdir()?;
    std::fs::create_dir(directory.path().join("sub"))?;
    for (name, text) in [
        ("a.yaml", QUEUE),
        ("sub/b.YML", STREAM),
        (".a.yaml", "["),
        ("README.md", "["),
    ] {
        std::fs::write(directory.path().join(name), text)?;
    }
    assert_eq!(
        cli.run(
            &format!("apply --dry-run -f {0} -f {0}/sub", directory.path().display()),
            ""
        )?
        .stdout,
        plan
    );
    assert_eq!(cli.export()?, "");
    cli.expect(&plain, "", 0, "Applied 2 of 2 changes.")?;
    cli.expect(&plain, "--check", 0, "2 unchanged")?;
    Ok(())
}

#[test]
fn all_errors_are_reported_before_any_change() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let yaml = format!(
        "{QUEUE}{STREAM}    max_agee: 1h\n---\n{QUEUE}users: [ann:secret, {{name: b, password:secret}}]\n"
    );
    let printed = cli.expect(
        &yaml,
        "",
        78,
        "input:6:5: streams[0].max_agee: unknown key; did you mean \"max_age\"?",
    )?;
    assert!(
        printed.contains("input:9:5: queues[0]: already declared at standard input:2:5"),
        "{printed}"
    );
    assert!(
        printed.contains("users[1].password") && !printed.contains("secret"),
        "{printed}"
    );
    cli.expect(
        &format!("{QUEUE}bindings: [{{exchange: e, queue: q}}]"),
        "",
        1,
        "needs exchange \"e\"",
    )?;
    cli.expect(
        &format!("{QUEUE}---\naccount: none\n{STREAM}"),
        "",
        1,
        "account \"none\" does not exist",
    )?;
    for empty in ["# nothing", "streams:", "account: $G\nqueues:\n"] {
        cli.expect(empty, PRUNE, 78, "the file is empty")?;
    }
    cli.expect("{}", "--prune", 64, "--set")?;
    assert_eq!(cli.export()?, "");
    let printed = cli.expect(r#"queues: [{name: "a\e[2J"}]"#, "--dry-run", 0, "1 to create")?;
    assert!(!printed.contains('\u{1b}'));
    Ok(())
}

#[test]
fn pruning_refuses_inputs_that_may_have_lost_their_declarations() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(STREAM, PRUNE)?;
    for (gap, text) in [
        ("empty.yaml", "the file is empty"),
        ("link", "cannot follow the link"),
        ("module", "the directory is empty"),
    ] {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("queues.yaml"), QUEUE)?;
        let path = directory.path().join(gap);
        match gap {
            "link" => std::os::unix::fs::symlink("missing", path)?,
            "module" => std::fs::create_dir(path)?,
            _ => std::fs::write(path, "# Rendered from a template.\n")?,
        }
        for (flags, code) in [(PRUNE, 78), ("--set one --release", 78), ("--set one", 0)] {
            cli.expect(
                "{}",
                &format!("-f {} {flags}", directory.path().display()),
                code,
                text,
            )?;
        }
    }
    cli.expect(STREAM, "--check", 0, "1 unchanged").map(drop)
}

#[test]
fn an_edit_after_the_plan_is_not_overwritten() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let api = Client::for_api(&server, "console")?;
    let settings = json!({"name": "A", "subjects": ["a"], "description": "planned"});
    let declared = json!([{"kind": "stream", "settings": settings}]);
    for (action, resources) in [
        ("create", &declared),
        ("update", &declared),
        ("delete", &json!([])),
    ] {
        let plan = api
            .json(
                "POST",
                "/api/v1/apply/plan",
                &json!({"set": "one", "prune": true, "resources": resources}),
            )?
            .ok()?;
        let mut change = plan["changes"][0].clone();
        assert_eq!(change["action"], action);
        if action != "delete" {
            change["settings"] = settings.clone();
        }
        let edit = format!("{STREAM}    description: before {action}\n");
        cli.apply(&edit, "--set one")?;
        let request = json!({"set": "one", "allow_data_loss": true, "change": change});
        assert_eq!(api.json("POST", "/api/v1/apply/change", &request)?.status, 412);
        cli.expect(&edit, "--check", 0, "")?;
    }
    Ok(())
}

#[test]
fn pruning_deletes_only_what_the_set_created() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let api = Client::for_api(&server, "console")?;
    let create = |name: &str| {
        api.json(
            "POST",
            "/api/v1/streams",
            &json!({"name": name, "subjects": [name]}),
        )?
        .ok()
    };
    let streams = |names: &[&str]| {
        json!({"streams": Vec::from_iter(names.iter().map(|name| json!({"name": name, "subjects": [name]})))})
            .to_string()
    };
    create("manual")?;
    cli.apply(&streams(&["other"]), "--set two")?;
    cli.apply(&streams(&["manual", "own", "replaced"]), "--set one")?;
    api.json("DELETE", "/api/v1/stream?name=replaced", &Value::Null)?
        .ok()?;
    create("replaced")?;

    cli.apply("consumers: [{stream: own, name: c}]", "--set three")?;
    cli.expect("{}", PRUNE, 1, "stream \"own\": cannot be pruned while consumer")?;
    cli.apply("{}", "--set three --prune")?;
    cli.expect("{}", "--set one", 0, "0 to delete")?;
    cli.expect("{}", "--set one --prune", 1, "--allow-data-loss")?;
    cli.apply("{}", PRUNE)?;
    cli.expect(
        &streams(&["manual", "other", "replaced"]),
        "--check",
        0,
        "3 unchanged",
    )?;
    cli.expect(&streams(&["own"]), "--check", 2, "+ create stream own")?;
    Ok(())
}

#[test]
fn sets_of_one_name_in_different_accounts_are_separate() -> Result<()> {
    let config = json!({"auth": {"accounts": [{"name": "A"}, {"name": "B"}], "users": [
        {"name": "sys", "password": "sys", "account": "$SYS"},
        {"name": "a", "password": "a", "account": "A", "admin_role": "administrator"},
        {"name": "viewer", "password": "viewer", "account": "A", "admin_role": "viewer"},
    ]}});
    let server = start(&config.to_string())?;
    let cli = Cli::new(&server)?;
    let [sys, a, viewer] = ["sys", "a", "viewer"].map(|user| cli.clone().login(user));
    viewer.expect(STREAM, "", 1, "requires the administrator role")?;
    sys.expect(STREAM, "--dry-run", 1, "cannot have streams")?;
    a.apply(STREAM, PRUNE)?;
    let in_b = format!("account: B\n{QUEUE}");
    sys.expect(&in_b, PRUNE, 0, "select \"A\" with --account")?;
    viewer.expect(STREAM, "--check", 0, "1 unchanged")?;
    a.expect(&in_b, "", 1, "no access to account \"B\"")?;
    assert_eq!(a.apply("{}", PRUNE)?["warnings"], json!([]));
    assert_eq!(a.export()?, "");
    sys.expect(&in_b, "--check", 0, "1 unchanged")?;
    Ok(())
}

#[test]
fn a_subject_moves_between_streams_in_any_order() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply("streams: [{name: B, subjects: [a, b]}]", "")?;
    cli.apply("streams: [{name: A, subjects: a}, {name: B, subjects: b}]", "")?;
    cli.expect("streams: [{name: C, subjects: a}]", "", 1, "overlap")?;
    cli.check_round_trip(&Cli::new(&start("")?)?)?;
    Ok(())
}

#[test]
fn a_plan_points_out_likely_mistakes() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    for (yaml, code, text) in [
        ("streams: [{name: A, subjects: a/+}]", 0, "write \"a.*\""),
        ("streams: [{name: A, subjects: [*.a]}]", 78, "put quotes"),
        (
            "{accounts: [{name: new}], account: new, buckets: [{name: b, replicas: 3}]}",
            1,
            "omit replicas",
        ),
        ("topics: [{name: t, config: {retention.ms: 1h}}]", 0, "3600000"),
    ] {
        cli.expect(yaml, "--dry-run", code, text)?;
    }
    let queue = "queues: [{name: q, arguments: {x-dead-letter-exchange: dlx}}]\n";
    cli.expect(
        queue,
        "--set two",
        0,
        "exchange \"dlx\" neither exists nor is declared",
    )?;
    cli.apply("exchanges: [{name: dlx, type: fanout}]", PRUNE)?;
    cli.expect("{}", PRUNE, 1, "cannot be pruned while queue \"q\"")?;
    Ok(())
}
