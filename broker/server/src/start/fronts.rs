//! The fronts beside NATS: all go through each step of the broker's life together.

use std::rc::Rc;
use std::sync::Arc;

use front_nats::Front;
use mainstem_admin::Registry;
use mainstem_core::Worker;
use mainstem_front::ports::StartError;
use mainstem_front::serving::{Renewed, Serving};
use tokio::sync::Semaphore;

use super::{TELLING, announce};
use crate::options::Options;

pub(super) struct Others {
    pub(super) mqtt: Serving<front_mqtt::Front>,
    pub(super) stomp: Serving<front_stomp::Front>,
    pub(super) amqp: Serving<front_amqp::Front>,
    pub(super) kafka: Serving<front_kafka::Front>,
}

/// New configurations of all of them, whose certificates are loaded.
pub(super) struct AllRenewed {
    mqtt: Renewed<front_mqtt::Front>,
    stomp: Renewed<front_stomp::Front>,
    amqp: Renewed<front_amqp::Front>,
    kafka: Renewed<front_kafka::Front>,
}

impl Others {
    /// They share workers and users with the front of NATS.
    pub(super) fn new(options: &Options, nats: &Front) -> Self {
        let node = || Arc::clone(&nats.node);
        let access = || Arc::clone(&nats.access);
        let mqtt = front_mqtt::Front::new(node(), options.mqtt.clone(), access());
        let stomp = front_stomp::Front::new(node(), options.stomp.clone(), access());
        let amqp = front_amqp::Front::new(node(), options.amqp.clone(), access());
        let kafka = front_kafka::Front::new(node(), options.kafka.clone(), access());
        Self {
            mqtt: Serving::new(mqtt),
            stomp: Serving::new(stomp),
            amqp: Serving::new(amqp),
            kafka: Serving::new(kafka),
        }
    }

    /// `is_public`: anybody may come in.
    pub(super) fn bind(
        &mut self,
        options: &Options,
        is_public: bool,
        places: &Arc<Semaphore>,
    ) -> Result<(), StartError> {
        self.mqtt.bind(&options.mqtt, is_public, places)?;
        self.stomp.bind(&options.stomp, is_public, places)?;
        self.amqp.bind(&options.amqp, is_public, places)?;
        // Without streams there would be no topics.
        if options.streams.enabled {
            self.kafka.bind(&options.kafka, is_public, places)?;
        }
        Ok(())
    }

    /// What gives a worker its part of each front.
    pub(super) fn installer(&self) -> impl Fn(&Rc<Worker>) + Send + Sync + use<> {
        let mqtt = Arc::clone(&self.mqtt.front);
        let stomp = Arc::clone(&self.stomp.front);
        let amqp = Arc::clone(&self.amqp.front);
        move |worker| {
            front_mqtt::Local::install(worker, &mqtt);
            front_stomp::Local::install(worker, &stomp);
            front_amqp::Local::install(worker, &amqp);
        }
    }

    /// Their metrics and pages, and what operators ask them.
    pub(super) fn register(&self, registry: &mut Registry, nats: &Front) {
        let operator = front_mqtt::Operator {
            node_name: nats.server_name(),
            system_account: nats.system_account.clone(),
        };
        front_mqtt::register(registry, &self.mqtt.front, operator.clone());
        front_stomp::register(registry, &self.stomp.front);
        front_amqp::register(registry, &self.amqp.front, operator.clone());
        front_kafka::register(registry, &self.kafka.front, &nats.node, operator);
    }

    pub(super) fn open(&mut self) {
        announce::clients_of("MQTT", self.mqtt.open());
        announce::clients_of("STOMP", self.stomp.open());
        announce::clients_of("AMQP", self.amqp.open());
        announce::clients_of("Kafka", self.kafka.open());
    }

    pub(super) fn renew(&self, options: &Options) -> Result<AllRenewed, StartError> {
        Ok(AllRenewed {
            mqtt: self.mqtt.renew(&options.mqtt)?,
            stomp: self.stomp.renew(&options.stomp)?,
            amqp: self.amqp.renew(&options.amqp)?,
            kafka: self.kafka.renew(&options.kafka)?,
        })
    }

    pub(super) async fn reload(&self, renewed: AllRenewed) {
        self.mqtt.reload(renewed.mqtt).await;
        self.stomp.reload(renewed.stomp).await;
        self.amqp.reload(renewed.amqp).await;
        self.kafka.reload(renewed.kafka).await;
    }

    /// Moves listeners without a configured host to where a restart would put them.
    pub(super) async fn rebind(&mut self, options: &Options, loopback: bool) {
        self.mqtt.rebind(&options.mqtt, loopback).await;
        self.stomp.rebind(&options.stomp, loopback).await;
        self.amqp.rebind(&options.amqp, loopback).await;
        self.kafka.rebind(&options.kafka, loopback).await;
    }

    /// Their clients are told to go, and come back elsewhere by themselves: they have no word for "soon".
    pub(super) async fn drain(&mut self) {
        self.mqtt.drain(TELLING).await;
        self.stomp.drain(TELLING).await;
        self.amqp.drain(TELLING).await;
        self.kafka.drain(TELLING).await;
    }
}
