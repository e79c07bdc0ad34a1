//! Queue groups in which some members are denied a message's subject.

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use mainstem_tests::wire::Wire;
use tokio::net::TcpStream;

const USERS: &str = r#"authorization { users: [
    {user: permitted, password: p}
    {user: denied, password: p, permissions: {subscribe: {deny: "*.secret"}}}
] }
no_auth_user: permitted"#;

/// Connects without echo, and joins a queue group. Returns once node 0 knows the member.
async fn join(cluster: &Cluster, node: &Server, user: &str, filter: &str) -> Result<Wire<TcpStream>> {
    let login = format!(r#""user":"{user}","pass":"p","echo":false"#);
    let mut member = Wire::login(node.nats_address()?, &login).await?;
    member.send(format!("SUB {filter} group 1\r\n")).await?;
    let mut probe = Wire::login(cluster.node(0).nats_address()?, &login).await?;
    probe.send("SUB probe 1\r\n").await?;
    let node = node.pid();
    // Subscriptions and messages share one ordered link.
    until("the probe arrives", async || {
        member.publish("probe", format!("{node} {user}")).await?;
        let probes = probe.round_trip().await?;
        Ok(probes
            .into_iter()
            .find(|probe| probe.text() == format!("{node} {user}")))
    })
    .await?;
    Ok(member)
}

#[tokio::test]
async fn a_message_reaches_the_only_permitted_member_once() -> Result<()> {
    let cluster = Cluster::start_with(3, USERS).await?;
    let activated = "format version 8 is now in use";
    until(activated, async || Ok(cluster.logs().find(activated))).await?;
    for node in 0..3 {
        cluster.await_node(node).await?;
    }
    let client_only = cluster.start_client_only()?;
    let mut denied = vec![join(&cluster, &client_only, "denied", "*.*").await?];
    for node in [0, 1, 2, 0, 1, 2] {
        denied.push(join(&cluster, cluster.node(node), "denied", "*.*").await?);
    }
    // The publisher is a member too, and must not get its own messages when they return.
    let mut publisher = join(&cluster, cluster.node(0), "permitted", "*.*").await?;
    publisher.send("SUB reply 2\r\n").await?;
    let mut members = Vec::new();
    for node in 0..3 {
        let subject = format!("{node}.secret");
        let mut member = join(&cluster, cluster.node(node), "permitted", &subject).await?;
        for number in 0..100 {
            publisher.publish(&subject, number.to_string()).await?;
        }
        let mut numbers = Vec::new();
        for _ in 0..100 {
            numbers.push(member.message().await?.text().parse::<u32>()?);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..100));
        members.push(member);
    }
    // A request that all members decline ends with "no responders".
    for _ in 0..20 {
        publisher.send("PUB nobody.secret reply 0\r\n\r\n").await?;
        let response = publisher.message().await?;
        assert!(response.headers.starts_with(b"NATS/1.0 503"));
    }
    for client in denied.iter_mut().chain(&mut members).chain([&mut publisher]) {
        assert!(client.round_trip().await?.is_empty());
    }
    Ok(())
}
