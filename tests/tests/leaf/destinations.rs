//! Tests that a message that crosses a leaf link reaches every kind of destination exactly once, also between clusters.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Message, Mqtt, Nats, Property, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, user};

const POLL: Duration = Duration::from_millis(20);

/// Starts a broker or cluster that accepts leaf nodes and, if `hub` is given, connects to that hub as a leaf.
pub(super) fn start(name: &str, nodes: usize, hub: Option<&Brokers>, mut config: Value) -> Result<Brokers> {
    config["leafnodes"] = json!({"host": "127.0.0.1", "port": 0, "reconnect": "100ms"});
    if let Some(hub) = hub {
        let url = |node| {
            Ok(format!(
                "nats-leaf://{ADMIN}:{ADMIN}@{}",
                hub.server(node).logged_address("leafnode connections on ")?
            ))
        };
        let urls = (0..hub.node_count()).map(url).collect::<Result<Vec<_>>>()?;
        config["leafnodes"]["remotes"] = json!([{"urls": urls}]);
    }
    if nodes > 1 {
        config["cluster"] = json!({"name": name});
    }
    if config["auth"]["users"].is_null() {
        config["auth"]["users"] = json!([user(ADMIN)]);
    }
    Brokers::start(nodes, &config)
}

/// The test clients that receive the messages under one subject prefix.
struct Readers {
    namespace: &'static str,
    all: Vec<(String, Box<dyn Client>)>,
}

impl Readers {
    /// Creates a durable destination for each protocol, with no other subscription that would pull messages across the link.
    fn durable(namespace: &'static str, protocols: &[Protocol], at: &Endpoint) -> Result<Self> {
        let filter = format!("{namespace}.>");
        let mut all = Vec::new();
        for &protocol in protocols {
            let name = format!("{namespace}-{}", protocol.name());
            at.connect(protocol)?.create_durable(&name, &filter)?;
            all.push((
                format!("durable {protocol}"),
                at.resume(protocol, &name, &filter)?,
            ));
        }
        Ok(Self { namespace, all })
    }

    fn live(namespace: &'static str, protocols: &[Protocol], at: &[Endpoint]) -> Result<Self> {
        let mut all = Vec::new();
        for (number, endpoint) in at.iter().enumerate() {
            for &protocol in protocols {
                let mut reader = endpoint.connect(protocol)?;
                reader.subscribe(&format!("{namespace}.>"))?;
                all.push((format!("live {protocol} {number}"), reader));
            }
        }
        Ok(Self { namespace, all })
    }

    /// Checks that each reader gets each writer's messages once and in order.
    fn exchange(&mut self, writers: &mut [Box<dyn Client>]) -> Result<()> {
        let subject = format!("{}.x", self.namespace);
        for (number, writer) in writers.iter_mut().enumerate() {
            let probe = Message::new(format!("probe {number}"));
            for (name, reader) in &mut self.all {
                let arrives = || {
                    while let Some(got) = reader.poll(POLL)? {
                        if got.body == probe.body {
                            return Ok(());
                        }
                    }
                    writer.publish(&subject, &probe)?;
                    anyhow::bail!("writer {number} does not reach {name} on {subject}")
                };
                retry(WAIT_TIMEOUT, arrives)?;
            }
        }
        let bodies = ["one", "two", "three", "end"];
        for body in bodies {
            for (number, writer) in writers.iter_mut().enumerate() {
                writer.publish(&subject, &Message::new(format!("{number} {body}")))?;
            }
        }
        for (name, reader) in &mut self.all {
            let mut got = vec![Vec::new(); writers.len()];
            while got
                .iter()
                .any(|bodies| bodies.last().is_none_or(|last| last != "end"))
            {
                let message = reader
                    .receive()
                    .with_context(|| format!("{name} on {subject} has {got:?}"))?;
                let (number, body) = message.body.split_once(' ').context("no number")?;
                if let Ok(number) = number.parse::<usize>() {
                    got[number].push(body.to_owned());
                }
            }
            ensure!(
                got.iter().all(|got| *got == bodies),
                "{name} on {subject} got {got:?}"
            );
        }
        Ok(())
    }
}

fn writers(protocols: &[Protocol], at: &[Endpoint]) -> Result<Vec<Box<dyn Client>>> {
    let of_each = at
        .iter()
        .flat_map(|at| protocols.iter().map(|protocol| at.connect(*protocol)));
    of_each.collect()
}

fn endpoints(side: &Brokers) -> Vec<Endpoint> {
    (0..side.node_count())
        .map(|node| side.endpoint(node, ADMIN))
        .collect()
}

#[test]
fn each_protocol_reaches_each_destination() -> Result<()> {
    let hub = start("hub", 1, None, json!({}))?;
    let leaf = start("leaf", 1, Some(&hub), json!({}))?;
    let (up, down) = (endpoints(&hub), endpoints(&leaf));
    let check = |from: &[Endpoint], to: &[Endpoint], names: [&'static str; 7]| {
        let mut writers = writers(&Protocol::SUBJECT_BASED, from)?;
        Readers::live(names[5], &Protocol::SUBJECT_BASED, to)?.exchange(&mut writers)?;
        for (name, protocol) in names.into_iter().zip(Protocol::ALL) {
            Readers::durable(name, &[protocol], &to[0])?.exchange(&mut writers)?;
        }
        // An offline MQTT session gets a QoS 1 message across the leaf link, even as the subject's only subscriber.
        let (filter, subject) = (format!("{}.lamp.>", names[6]), format!("{}.lamp.7", names[6]));
        to[0].connect(Protocol::Mqtt)?.create_durable("lamp", &filter)?;
        retry(WAIT_TIMEOUT, || {
            let request = Nats::connect(&Endpoint {
                timeout: 10 * POLL,
                ..from[0].clone()
            })?
            .request(&subject, &Message::default());
            ensure!(
                request.is_err_and(|error| !error.to_string().contains("503")),
                "the session is not announced"
            );
            Ok(())
        })?;
        let mut device = Mqtt::connect(&from[0])?;
        device.publish(&subject, &Message::new("on"))?;
        from[0].propagate_interest(&to[0])?;
        let got = to[0].resume(Protocol::Mqtt, "lamp", &filter)?.receive()?;
        ensure!(
            (&*got.subject, &*got.body) == (&*subject, "on"),
            "the session got {got:?}"
        );
        Ok(())
    };
    let results = vec![
        (
            "to the hub".into(),
            check(&down, &up, ["a", "b", "c", "d", "e", "f", "g"]),
        ),
        (
            "to the leaf".into(),
            check(&up, &down, ["h", "i", "j", "k", "l", "m", "n"]),
        ),
    ];
    hub.report(results)
}

#[test]
fn mappings_and_imports_attract_messages() -> Result<()> {
    let shop = json!({"name": "shop", "exports": [{"service": "help"}]});
    let edge = json!({
        "name": "edge",
        "mappings": [{"source": "old.>", "destination": "new.>"}],
        "exports": [{"stream": "news.>"}],
        "imports": [{"service": "help", "account": "shop"}],
    });
    let reader = json!({"name": "reader", "imports": [{"stream": "news.>", "account": "edge"}]});
    let member = |name, account| json!({"name": name, "password": name, "account": account});
    let users = [
        member(ADMIN, "edge"),
        member("shop", "shop"),
        member("reader", "reader"),
    ];
    let hub = start(
        "hub",
        1,
        None,
        json!({"auth": {"accounts": [shop, edge, reader], "users": users}}),
    )?;
    let leaf = start("leaf", 1, Some(&hub), json!({}))?;
    let (up, down) = (hub.endpoint(0, ADMIN), leaf.endpoint(0, ADMIN));
    let (mut mapped, mut imported) = (Nats::connect(&up)?, Nats::connect(&hub.endpoint(0, "reader"))?);
    let mut service = Nats::connect(&hub.endpoint(0, "shop"))?;
    // The leaf does not know these queue groups, so the messages that it sends to the hub do not name them.
    mapped.join_queue_group("new.>", "q")?;
    imported.join_queue_group("news.>", "q")?;
    service.join_queue_group("help", "q")?;
    up.propagate_interest(&down)?;
    let mut client = Nats::connect(&down)?;
    client.publish("old.x", &Message::new("mapped"))?;
    client.publish("news.x", &Message::new("imported"))?;
    ensure!(mapped.receive()?.subject == "new.x" && imported.receive()?.body == "imported");
    let reply_to = Property::ReplyTo;
    let request = Message::new("?").with(reply_to, client.inbox()?);
    client.publish(
        "help",
        &request.with_header("Nats-Request-Info", r#"{"acc":"shop"}"#),
    )?;
    let request = service.receive()?;
    let infos = request
        .headers
        .iter()
        .filter(|(name, _)| name == "Nats-Request-Info");
    let infos: Vec<Value> = infos
        .map(|(_, info)| serde_json::from_slice(info))
        .collect::<Result<_, _>>()?;
    ensure!(infos.len() == 1 && infos[0]["acc"] == "edge", "{infos:?}");
    service.publish(
        &request.get(reply_to).context("no reply subject")?,
        &Message::new("!"),
    )?;
    ensure!(client.receive()?.body == "!");
    Ok(())
}

/// Finds the node whose leaf link carries the cluster's traffic, from the last link status in each node's log.
pub(super) fn active_node(side: &Brokers) -> Result<usize> {
    retry(WAIT_TIMEOUT, || {
        let is_active = |node: &usize| {
            let log = side.server(*node).log();
            log.rsplit_once("this node's leaf link ")
                .is_some_and(|(_, state)| state.starts_with("carries"))
        };
        match (0..side.node_count()).filter(is_active).collect::<Vec<_>>()[..] {
            [node] => Ok(node),
            ref nodes => anyhow::bail!("the active links are on {nodes:?}"),
        }
    })
}

#[test]
fn a_cluster_between_a_hub_and_a_leaf_stores_once_after_a_failure() -> Result<()> {
    const NATS: &[Protocol] = &[Protocol::Nats];
    let top = start("top", 2, None, json!({}))?;
    let mut middle = start("middle", 3, Some(&top), json!({}))?;
    let edge = start("edge", 1, Some(&middle), json!({}))?;
    let all = [endpoints(&top), endpoints(&middle), endpoints(&edge)].concat();
    let outside = [all[0].clone(), all[1].clone(), all[5].clone()];
    let stored = |middle: &Brokers, namespace| -> Result<()> {
        let mut writers = writers(&[Protocol::Mqtt], &outside)?;
        Readers::durable(namespace, &Protocol::ALL, &middle.endpoint(0, ADMIN))?.exchange(&mut writers)
    };
    let mut run = || {
        Readers::live("live", NATS, &all)?.exchange(&mut writers(NATS, &all)?)?;
        a_group_is_served_once_and_nearby(&all)?;
        stored(&middle, "before")?;
        middle.fail_over(active_node(&middle)?)?;
        active_node(&middle)?;
        stored(&middle, "after")
    };
    let result = run();
    middle.report(vec![("three tiers".into(), result)])
}

/// Checks that a queue group gets each message once, at a nearby member. `all` has two nodes of the top cluster, three of the
/// middle cluster, and the edge node.
fn a_group_is_served_once_and_nearby(all: &[Endpoint]) -> Result<()> {
    let mut members = Vec::new();
    for member in [&all[1], &all[5]] {
        let mut client = Nats::connect(member)?;
        client.join_queue_group("jobs", "workers")?;
        client.subscribe("done")?;
        all.iter()
            .try_for_each(|other| member.propagate_interest(other))?;
        members.push(client);
    }
    for (number, endpoint) in all.iter().enumerate() {
        let mut writer = Nats::connect(endpoint)?;
        (0..20).try_for_each(|job| writer.publish("jobs", &Message::new(job.to_string())))?;
        writer.publish("done", &Message::default())?;
        let (mut jobs, mut counts) = (BTreeSet::new(), [0; 2]);
        for (member, count) in members.iter_mut().zip(&mut counts) {
            while let Some(job) = Some(member.receive()?).filter(|got| got.subject == "jobs") {
                jobs.insert(job.body);
                *count += 1;
            }
        }
        let is_nearby = match number {
            0 | 1 => counts[1] == 0,
            5 => counts[0] == 0,
            _ => true,
        };
        ensure!(
            jobs.len() == 20 && counts[0] + counts[1] == 20 && is_nearby,
            "from {number}: {counts:?}"
        );
    }
    Ok(())
}
