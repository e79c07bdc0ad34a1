//! Runs the cases of `tests/manual`: the manual's examples, `make cluster`, `make demo` and compose.yaml.

use anyhow::{Result, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::{binaries, clients, package_dir};

/// Runs the Python program in `tests/manual` with the broker's path and `argument`, and returns its stdout.
fn run(argument: &str) -> Result<String> {
    let output = clients::python()?
        .arg("-B")
        .arg(package_dir().join("manual"))
        .arg(binaries::broker()?)
        .arg(argument)
        .timed_output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{stdout}{stderr}");
    Ok(stdout.into_owned())
}

macro_rules! cases {
    ($($name:ident,)*) => {
        const CASES: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            fn $name() -> Result<()> {
                run(stringify!($name)).map(drop)
            }
        )*
    };
}

cases! {
    local_cluster_serves_five_protocols,
    compose_serves_five_protocols,
    image_keeps_its_data_directory,
    image_hosts_yield_to_settings,
    taken_default_ports_are_retried,
    getting_started_commands_run,
    secure_cluster_commands_run,
    commands_suit_terminals_and_pipes,
    reads_name_what_an_outage_hides,
    choosing_commands_run,
    demo_order_crosses_five_protocols,
    edge_readings_survive_an_outage,
    site_fails_over_and_back,
    demo_order_is_one_trace_on_three_nodes,
    fixtures_commands_run,
    apply_commands_run,
    http_commands_run,
    sizing_commands_run,
    checklist_commands_run,
    http_and_stomp_survive_failover,
    application_test_gets_free_ports,
    kafka_api_versions_are_current,
    readme_commands_run,
    configuration_examples_are_valid,
    console_works_under_a_prefix,
    console_signs_on_and_manages_users,
}

#[test]
fn every_python_case_is_a_test() -> Result<()> {
    assert_eq!(run("--list")?.lines().collect::<Vec<_>>(), CASES);
    Ok(())
}
