//! Client libraries: the checks of `tests/clients/README.md`, on one node and on three.

use anyhow::Result;
use mainstem_tests::clients::{Client, check_kafka_python};
use mainstem_tests::kafka::{address, addresses, on_standalone_and_cluster};

const CHECKS: [&str; 4] = ["records", "group", "topics", "transactions"];

fn run_client_checks(client: Client, program: &str, checks: &[&str]) -> Result<()> {
    on_standalone_and_cluster(|nodes| client.run_checks(program, &[address(&nodes[0])?.to_string()], checks))
}

#[test]
fn kafka_python_works() -> Result<()> {
    on_standalone_and_cluster(|nodes| check_kafka_python(&addresses(nodes)?))
}

#[test]
fn confluent_kafka_works() -> Result<()> {
    run_client_checks(Client::Python, "confluent_py", &CHECKS[..3])
}

#[test]
fn kafkajs_works() -> Result<()> {
    run_client_checks(Client::Node, "kafka", &CHECKS)
}

#[test]
fn franz_go_works() -> Result<()> {
    run_client_checks(Client::Go, "kafka", &CHECKS)
}

#[test]
fn rdkafka_works() -> Result<()> {
    run_client_checks(Client::Rust, "kafka", &CHECKS[3..])
}
