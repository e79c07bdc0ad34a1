//! Rolling restarts under a librdkafka exactly-once application. `clients/python/kafka_pipeline.py` is the application and checker.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka::{addresses, bootstrap_servers, start_cluster};
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::retry;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::watch;

/// Time limit for one round of restarts. The checker reports a stall sooner.
const ROUND_TIMEOUT: Duration = Duration::from_secs(900);

/// Restarts each of three nodes in turn, at least once and until `duration` has passed.
pub fn run(seed: u64, duration: Duration) -> Result<()> {
    let mut nodes = start_cluster()?;
    restart_under_load(&mut nodes, Random::new(seed), duration)
        .inspect_err(|_| nodes.iter().for_each(|node| eprintln!("{}", node.log())))
}

fn await_ready(node: &Server) -> Result<()> {
    retry(WAIT_TIMEOUT, || watch::get_text(node, "/readyz").map(drop))
}

fn restart_under_load(nodes: &mut [Server], mut random: Random, duration: Duration) -> Result<()> {
    nodes.iter().try_for_each(await_ready)?;
    let mut application = Client::Python
        .program("kafka_pipeline")?
        .arg(bootstrap_servers(&addresses(nodes)?))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .timed_spawn()?;
    let mut input = application.stdin.take().context("no stdin")?;
    let mut output = BufReader::new(application.stdout.take().context("no stdout")?).lines();
    let mut next_line = || {
        anyhow::Ok(
            output
                .next()
                .context("the application failed: see its stderr")??,
        )
    };
    next_line()?;
    let started = Instant::now();
    let mut rounds = 0;
    while rounds == 0 || started.elapsed() < duration {
        application.set_timeout(ROUND_TIMEOUT);
        for (number, node) in nodes.iter_mut().enumerate() {
            let signal = if random.chance(50) {
                Signal::KILL
            } else {
                Signal::TERM
            };
            node.signal(signal)?;
            node.await_exit()?;
            // In every other round, the node stays down until the application has failed over.
            if rounds % 2 == 0 {
                writeln!(input)?;
                next_line().with_context(|| format!("n{number} is down after {signal:?}"))?;
            }
            node.start_again()?;
            node.await_ready()?;
            await_ready(node)?;
            writeln!(input)?;
            next_line().with_context(|| format!("n{number} is back after {signal:?}"))?;
        }
        rounds += 1;
    }
    drop(input);
    println!("{rounds} rolling restarts: {}", next_line()?);
    ensure!(application.wait()?.success(), "the application failed");
    Ok(())
}
