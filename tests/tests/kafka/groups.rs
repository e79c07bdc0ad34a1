//! Consumer groups driven by raw requests, to test events between requests that client libraries send back to back.

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{Client, address, kcat, start, start_cluster};
use mainstem_tests::server::Server;
use mainstem_tests::{operator, watch};
use serde_json::Value;

const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const HEARTBEAT: i16 = 12;
const API_VERSIONS: i16 = 18;

const REBALANCE_IN_PROGRESS: i16 = 27;
const MEMBER_ID_REQUIRED: i16 = 79;
const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;

fn encode_string(text: &str) -> Vec<u8> {
    [&(text.len() as i16).to_be_bytes()[..], text.as_bytes()].concat()
}

fn read_i16(response: &[u8], at: usize) -> Result<i16> {
    let bytes = response.get(at..).and_then(|rest| rest.first_chunk());
    Ok(i16::from_be_bytes(*bytes.context("the answer is short")?))
}

/// Sends JoinGroup for group `g` with 30-minute session and rebalance timeouts. Up to version 3, a member ID is not required.
fn send_join_group(client: &mut Client, version: i16, member: &str) -> Result<()> {
    let half_an_hour = 1_800_000_i32.to_be_bytes();
    let message = [
        &encode_string("g")[..],
        &half_an_hour,
        &half_an_hour,
        &encode_string(member),
        &encode_string("consumer"),
        &[0, 0, 0, 1],
        &encode_string("range"),
        &[0; 4],
    ];
    client.send(JOIN_GROUP, version, &message.concat())
}

/// Reads a JoinGroup response, and returns its error code and member ID.
fn read_join_response(client: &mut Client) -> Result<(i16, String)> {
    let response = client.read_response()?;
    // The generation ID is followed by the protocol name, the leader ID and the member ID.
    let mut at = 10;
    for _ in 0..2 {
        at += 2 + read_i16(&response, at)? as usize;
    }
    let member = &response[at + 2..][..read_i16(&response, at)? as usize];
    Ok((read_i16(&response, 4)?, String::from_utf8(member.to_vec())?))
}

/// Returns the coordinator of group `g`.
async fn find_coordinator(nodes: &[Server]) -> Result<&Server> {
    let mut client = Client::open(&nodes[0])?;
    operator::until("a coordinator", async || {
        client.send(FIND_COORDINATOR, 0, &encode_string("g"))?;
        let response = client.read_response()?;
        let port = response.last_chunk().map(|port| i32::from_be_bytes(*port));
        let has_port = |node: &&Server| address(node).is_ok_and(|at| Some(at.port().into()) == port);
        Ok(nodes.iter().find(has_port))
    })
    .await
}

/// Starts a rebalance that cannot complete. Returns the coordinator, and a client whose JoinGroup waits for another member to
/// rejoin. Returns `None` if the coordinator changed meanwhile, which is common in a new cluster.
async fn start_stalled_rebalance(nodes: &[Server]) -> Result<Option<(&Server, Client)>> {
    let node = find_coordinator(nodes).await?;
    let mut silent = Client::open(node)?;
    let mut waiting = Client::open(node)?;
    send_join_group(&mut silent, 3, "")?;
    let (code, member) = read_join_response(&mut silent)?;
    if code == NOT_COORDINATOR {
        return Ok(None);
    }
    assert_eq!(code, 0);
    send_join_group(&mut waiting, 3, "")?;
    let heartbeat = [&encode_string("g")[..], &[0, 0, 0, 1], &encode_string(&member)].concat();
    let code = operator::until("a second member", async || {
        silent.send(HEARTBEAT, 0, &heartbeat)?;
        let code = read_i16(&silent.read_response()?, 0)?;
        Ok(Some(code).filter(|code| *code != 0))
    });
    match code.await? {
        NOT_COORDINATOR => Ok(None),
        code => {
            assert_eq!(code, REBALANCE_IN_PROGRESS);
            Ok(Some((node, waiting)))
        }
    }
}

#[tokio::test]
async fn a_pending_join_gets_not_coordinator_after_a_stepdown() -> Result<()> {
    let nodes = start_cluster()?;
    let (node, mut client) =
        operator::until("a group", async || start_stalled_rebalance(&nodes).await).await?;
    let mut api = Api::open(node).await?;
    api.call_ok("STREAM.LEADER.STEPDOWN.$KAFKA_offsets", &Value::Null)
        .await?;
    assert_eq!(read_join_response(&mut client)?.0, NOT_COORDINATOR);
    Ok(())
}

#[tokio::test]
async fn a_pending_member_id_survives_a_metrics_scrape() -> Result<()> {
    let server = start("")?;
    kcat(&server, &["-t", "t", "-P"], "x\n")?;
    find_coordinator(std::slice::from_ref(&server)).await?;
    let mut client = Client::open(&server)?;
    send_join_group(&mut client, 4, "")?;
    let (code, member) = read_join_response(&mut client)?;
    assert_eq!(code, MEMBER_ID_REQUIRED);
    // A metrics scrape evicts unused groups. It must keep this one, which has a pending member ID.
    let metrics = watch::get_text(&server, "/metrics")?;
    ensure!(metrics.contains("mainstem_kafka_"), "{metrics}");
    send_join_group(&mut client, 4, &member)?;
    assert_eq!(read_join_response(&mut client)?, (0, member));
    Ok(())
}

/// After three failed lookups, librdkafka's producer looks again only when one of its connections closes.
#[test]
fn librdkafka_is_disconnected_when_it_gives_up_looking_for_the_coordinator() -> Result<()> {
    let mut nodes = start_cluster()?;
    nodes.truncate(1);
    let look_up = |software: &str, attempts: usize| {
        let mut client = Client::open(&nodes[0])?;
        // The header's tagged fields, then the software's name and version as compact strings, then the request's tagged fields.
        let request = [&[0, software.len() as u8 + 1], software.as_bytes(), b"\x021\0"];
        client.send(API_VERSIONS, 3, &request.concat())?;
        client.read_response()?;
        for _ in 0..attempts {
            client.send(FIND_COORDINATOR, 0, &encode_string("g"))?;
            assert_eq!(read_i16(&client.read_response()?, 0)?, COORDINATOR_NOT_AVAILABLE);
        }
        anyhow::Ok(client)
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| look_up("apache-kafka-java", 4));
        look_up("librdkafka", 3)?.expect_close()?;
        other.join().unwrap().map(drop)
    })
}

/// librdkafka does not repeat an OffsetFetch that a former coordinator refuses.
#[tokio::test]
async fn every_node_answers_offset_fetch() -> Result<()> {
    let nodes = start_cluster()?;
    kcat(&nodes[0], &["-t", "t", "-P"], "x\ny\n")?;
    let consume = ["-G", "g", "-X", "auto.offset.reset=earliest", "-c", "2", "t"];
    assert_eq!(kcat(&nodes[0], &consume, "")?, "x\ny\n");
    let one = 1_i32.to_be_bytes();
    let request = [&encode_string("g")[..], &one, &encode_string("t"), &one, &[0; 4]].concat();
    for node in &nodes {
        let mut client = Client::open(node)?;
        // A leader change can still cause an error, but without forwarding only one node would ever answer.
        let response = operator::until("an offset", async || {
            client.send(OFFSET_FETCH, 2, &request)?;
            Ok(Some(client.read_response()?).filter(|response| response.ends_with(&[0, 0])))
        });
        // The topic count, its name, the partition count and its number precede the offset.
        assert_eq!(response.await?[15..23], 2_i64.to_be_bytes());
    }
    Ok(())
}
