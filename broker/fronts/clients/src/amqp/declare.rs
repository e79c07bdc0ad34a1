//! Declaring and deleting queues, exchanges and bindings.

use serde_json::{Map, Value};
use wire_amqp::{
    ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, QueueBind, QueueDeclare, QueueDelete,
    QueueUnbind, Table,
};

use super::{Client, check_short_string, table};
use crate::Result;

#[derive(Clone, Debug, Default)]
pub struct Queue {
    pub durable: bool,
    pub auto_delete: bool,
    pub arguments: Map<String, Value>,
}

#[derive(Clone, Debug, Default)]
pub struct Exchange {
    pub kind: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Map<String, Value>,
}

#[derive(Clone, Copy, Debug)]
pub struct Binding<'a> {
    pub source: &'a str,
    pub destination: &'a str,
    pub to_exchange: bool,
    pub key: &'a str,
    pub arguments: &'a Map<String, Value>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub messages: u32,
    pub consumers: u32,
}

impl Client {
    pub async fn declare_queue(&mut self, name: &str, send_queue_declare: &Queue) -> Result<Counts> {
        self.send_queue_declare(name, send_queue_declare, false).await
    }

    /// Returns the counts of an existing queue, using a passive declare.
    pub async fn inspect_queue(&mut self, name: &str) -> Result<Counts> {
        self.send_queue_declare(name, &Queue::default(), true).await
    }

    async fn send_queue_declare(
        &mut self,
        name: &str,
        send_queue_declare: &Queue,
        passive: bool,
    ) -> Result<Counts> {
        let arguments = table(&send_queue_declare.arguments)?;
        self.call(
            QueueDeclare {
                ticket: 0,
                queue: check_short_string(name)?,
                passive,
                durable: send_queue_declare.durable,
                exclusive: false,
                auto_delete: send_queue_declare.auto_delete,
                no_wait: false,
                arguments: Table::new(&arguments)?,
            }
            .into(),
        )
        .await?;
        Ok(self.state.counts)
    }

    #[crate::boxed]
    pub async fn delete_queue(&mut self, name: &str, if_unused: bool, if_empty: bool) -> Result<()> {
        self.call(
            QueueDelete {
                ticket: 0,
                queue: check_short_string(name)?,
                if_unused,
                if_empty,
                no_wait: false,
            }
            .into(),
        )
        .await
    }

    #[crate::boxed]
    pub async fn declare_exchange(&mut self, name: &str, exchange: &Exchange) -> Result<()> {
        let Exchange {
            durable,
            auto_delete,
            internal,
            ..
        } = *exchange;
        let arguments = table(&exchange.arguments)?;
        self.call(
            ExchangeDeclare {
                ticket: 0,
                exchange: check_short_string(name)?,
                kind: check_short_string(&exchange.kind)?,
                passive: false,
                durable,
                auto_delete,
                internal,
                no_wait: false,
                arguments: Table::new(&arguments)?,
            }
            .into(),
        )
        .await
    }

    #[crate::boxed]
    pub async fn delete_exchange(&mut self, name: &str, if_unused: bool) -> Result<()> {
        self.call(
            ExchangeDelete {
                ticket: 0,
                exchange: check_short_string(name)?,
                if_unused,
                no_wait: false,
            }
            .into(),
        )
        .await
    }

    pub async fn bind(&mut self, binding: &Binding<'_>) -> Result<()> {
        self.set_binding(binding, true).await
    }

    /// Adds or removes a binding.
    #[crate::boxed]
    pub async fn set_binding(&mut self, binding: &Binding<'_>, exists: bool) -> Result<()> {
        let source = check_short_string(binding.source)?;
        let destination = check_short_string(binding.destination)?;
        let routing_key = check_short_string(binding.key)?;
        let encoded = table(binding.arguments)?;
        let ticket = 0;
        let no_wait = false;
        let arguments = Table::new(&encoded)?;
        self.call(match (binding.to_exchange, exists) {
            (true, true) => ExchangeBind {
                ticket,
                destination,
                source,
                routing_key,
                no_wait,
                arguments,
            }
            .into(),
            (true, false) => ExchangeUnbind {
                ticket,
                destination,
                source,
                routing_key,
                no_wait,
                arguments,
            }
            .into(),
            (false, true) => QueueBind {
                ticket,
                queue: destination,
                exchange: source,
                routing_key,
                no_wait,
                arguments,
            }
            .into(),
            (false, false) => QueueUnbind {
                ticket,
                queue: destination,
                exchange: source,
                routing_key,
                arguments,
            }
            .into(),
        })
        .await
    }
}
