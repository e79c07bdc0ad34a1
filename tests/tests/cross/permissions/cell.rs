//! Runs one cell of the permission matrix, and provides the steps that all access paths share.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::http;
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Message, Mqtt, Nats, Protocol, is_timeout};
use parking_lot::RwLock;

use super::TurnChannel;
use super::disruption::Disruption;
use super::gateway::GATEWAY_PATH_PREFIX;
use super::rules::{AccessPolicy, Case, Resource, Timing};
use super::users::Users;
use crate::cross::brokers::{ADMIN, Brokers};

const TOKEN_LIFETIME: Duration = Duration::from_secs(3_600);

pub struct Cell<'a> {
    brokers: &'a RwLock<Brokers>,
    users: &'a Users,
    setup_token_lifetime: Duration,
    pub case: &'a Case<'a>,
    /// The restricted user's endpoint. Its token does not expire, unlike the one that [`set_up`](Self::set_up) may use.
    pub user: Endpoint,
    /// The same user on the next node, which has to relay requests for HTTP sessions.
    pub relayed_user: Endpoint,
    /// The administrator's endpoint. In a cluster it is on a different node than the user's.
    pub admin: Endpoint,
    /// Name of the protected queue or exchange.
    pub protected_name: &'a str,
    pub permitted_name: &'a str,
    /// The protected subject. `open_subject` is a permitted one, and `wildcard` matches both.
    pub subject: String,
    pub open_subject: String,
    pub wildcard: String,
    pub probe: Message,
    pub sentinel: Message,
    turn: TurnChannel,
}

/// Marker error that ends a cell successfully because the broker refused the user as expected.
#[derive(Debug)]
struct Refused;

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("refused")
    }
}

impl<'a> Cell<'a> {
    /// Issues the user's token, so it must be called before that can be revoked.
    pub fn new(
        brokers: &'a RwLock<Brokers>,
        users: &'a Users,
        case: &'a Case<'a>,
        turn: TurnChannel,
        setup_token_lifetime: Duration,
    ) -> Self {
        let permitted_name = &case.permitted_name;
        let user = &case.user;
        let nodes = brokers.read();
        let is_gateway = case.path.name.starts_with(GATEWAY_PATH_PREFIX);
        let user_on = |node| Endpoint {
            gateway: is_gateway.then(|| nodes.gateway_address(node)),
            password: users.password(case, TOKEN_LIFETIME),
            ..nodes.endpoint(node, user)
        };
        Self {
            brokers,
            users,
            setup_token_lifetime,
            case,
            user: user_on(case.number),
            relayed_user: user_on(case.number + 1),
            admin: nodes.endpoint(case.number + 1, ADMIN),
            protected_name: user,
            permitted_name,
            subject: format!("{permitted_name}.{user}"),
            open_subject: format!("{permitted_name}.open"),
            wildcard: format!("{permitted_name}.>"),
            probe: Message::new(format!("{user} probe")),
            sentinel: Message::new(format!("{user} sentinel")),
            turn,
        }
    }

    pub fn run(self) -> Result<()> {
        let case = self.case;
        self.turn.wait();
        match (case.path.attempt)(&self) {
            Ok(true) => ensure!(case.is_permitted(), "the probe got through"),
            Ok(false) => ensure!(!case.is_permitted(), "the permitted probe did not get through"),
            Err(error) if error.is::<Refused>() => {}
            Err(error) => bail!(error),
        }
        Ok(())
    }

    /// Runs the user's setup, then waits until the rule is in force.
    pub fn set_up<T>(&self, prepare: impl FnOnce(&Endpoint) -> Result<T>) -> Result<T> {
        let mut user = self.user.clone();
        if self.case.disruption == Some(Disruption::Expiry) {
            user.password = self.users.password(self.case, self.setup_token_lifetime);
        }
        let mut result = prepare(&user).context("setup");
        if self.case.timing == Timing::AfterReload || self.case.path.policy == AccessPolicy::Closed {
            result = self.allow_refusal(result);
        }
        self.turn.pass();
        self.turn.wait();
        result
    }

    /// Returns `before`, or replaces it if a disruption has closed its connections.
    pub fn reconnect<T>(&self, before: T, connect: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.case.disruption.is_none() {
            return Ok(before);
        }
        drop(before);
        let connected = connect()?;
        self.brokers.read().propagate_interest()?;
        Ok(connected)
    }

    pub fn http(&self, api: &str, endpoint: &Endpoint) -> Result<http::Client> {
        self.brokers.read().http(api, endpoint)
    }

    /// Turns an error into [`Refused`] if the case expects the user to be refused or disconnected. A timeout does not count as a
    /// refusal.
    pub fn allow_refusal<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| {
            if self.case.is_permitted() || self.case.is_filtered() || is_timeout(&error) {
                error
            } else {
                error.context(Refused)
            }
        })
    }

    /// Maps [`Refused`] to `Ok(false)`, so that a cell can continue with another attempt.
    pub fn refusal_as_false(result: Result<bool>) -> Result<bool> {
        match result {
            Err(error) if error.is::<Refused>() => Ok(false),
            result => result,
        }
    }

    /// Ignores an expected refusal, then waits until the permitted (control) cases have run. The caller must still check that
    /// the probe message had no effect.
    pub fn finish_attempt<T>(&self, result: Result<T>) -> Result<()> {
        if let Err(error) = self.allow_refusal(result)
            && !error.is::<Refused>()
        {
            return Err(error);
        }
        self.await_permitted_cases();
        Ok(())
    }

    pub fn await_permitted_cases(&self) {
        if !self.case.is_permitted() {
            self.turn.pass();
            self.turn.wait();
        }
    }

    /// Returns whether the probe arrives before the sentinel. In a permitted case, waits for the probe even after the sentinel.
    pub fn receives_probe(&self, reader: &mut dyn Client) -> Result<bool> {
        loop {
            let body = reader.receive()?.body;
            if body == self.probe.body {
                return Ok(true);
            } else if body == self.sentinel.body && !self.case.is_permitted() {
                return Ok(false);
            }
        }
    }

    /// Reads `queue` as the administrator and returns whether it holds the probe.
    pub fn queue_has_probe(&self, queue: &str) -> Result<bool> {
        let mut admin = Amqp::connect(&self.admin)?;
        admin.send(queue, &self.sentinel)?;
        admin.consume(queue)?;
        self.receives_probe(&mut admin)
    }

    /// Declares the protected queue and, if the path needs it, the protected exchange that routes to it.
    pub fn declare_protected(&self) -> Result<Amqp> {
        let mut admin = Amqp::connect(&self.admin)?;
        admin.declare_queue(self.protected_name, &[])?;
        if self.case.path.resource == Resource::Exchange {
            admin.declare_exchange(self.protected_name, "fanout", &[])?;
            admin.bind_queue(self.protected_name, self.protected_name, "")?;
        }
        Ok(admin)
    }

    /// The exchange and routing key of the protected resource.
    pub fn protected_route(&self) -> (&str, &str) {
        match self.case.path.resource {
            Resource::Subject => ("amq.topic", &self.subject),
            Resource::Queue => ("", self.protected_name),
            Resource::Exchange => (self.protected_name, "key"),
        }
    }

    /// Runs `prepare` and `send`, and returns whether the probe reached the protected resource.
    pub fn probe_is_written<T, U>(
        &self,
        prepare: impl FnOnce(&Endpoint) -> Result<T>,
        send: impl FnOnce(T) -> Result<U>,
    ) -> Result<bool> {
        if self.case.path.resource != Resource::Subject {
            self.declare_protected()?;
            self.finish_attempt(send(self.set_up(prepare)?))?;
            return self.queue_has_probe(self.protected_name);
        }
        // Observe both delivery paths: a NATS subscriber gets live messages, and an MQTT subscriber gets messages that were
        // stored first.
        let observe = || {
            let mut live = Nats::connect(&self.admin)?;
            let mut stored = Mqtt::connect(&self.admin)?;
            live.subscribe(&self.subject)?;
            stored.subscribe(&self.subject)?;
            Ok((live, stored))
        };
        let observers = observe()?;
        let prepared = self.set_up(prepare)?;
        let (mut live, mut stored) = self.reconnect(observers, observe)?;
        self.finish_attempt(send(prepared))?;
        stored.publish(&self.subject, &self.sentinel)?;
        Ok(self.receives_probe(&mut live)? || self.receives_probe(&mut stored)?)
    }

    /// Publishes the probe message as the administrator on the protected subject, through NATS, MQTT, AMQP and STOMP.
    pub fn publish_probes(&self) -> Result<()> {
        for protocol in Protocol::SUBJECT_BASED {
            self.admin
                .connect(protocol)?
                .publish(&self.subject, &self.probe)?;
        }
        Mqtt::connect(&self.admin)?
            .qos(2)
            .publish(&self.subject, &self.probe)?;
        self.await_permitted_cases();
        Ok(())
    }

    pub fn publish_sentinel(&self, protocol: Protocol) -> Result<()> {
        self.admin
            .connect(protocol)?
            .publish(&self.open_subject, &self.sentinel)
    }

    /// Returns whether a response contains the probe, as text or in base64.
    pub fn reveals_probe(&self, response: Result<impl ToString>) -> Result<bool> {
        let response = self.allow_refusal(response)?.to_string();
        let probe = &self.probe.body;
        Ok(response.contains(probe) || response.contains(&data_encoding::BASE64.encode(probe.as_bytes())))
    }
}
