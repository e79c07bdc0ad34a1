//! The sources and targets of links, and the states of deliveries (parts 3 and 4 of the specification).

use crate::composite::{choice, composites};
use crate::{Error, Map, Symbol, Value};

composites! {
    Source<'a> = 0x28 "amqp:source:list" {
        address: Option<&'a str>,
        /// 0 if the terminus ends with its link.
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Option<u32>,
        /// Asks the peer to create a node, and to name it in its response.
        dynamic: bool,
        dynamic_node_properties: Map<'a>,
        distribution_mode: Option<Symbol<'a>>,
        filter: Map<'a>,
        /// Applies to a delivery that is settled without an outcome.
        default_outcome: Option<DeliveryState<'a>>,
        outcomes: Value<'a>,
        capabilities: Value<'a>,
    }

    Target<'a> = 0x29 "amqp:target:list" {
        address: Option<&'a str>,
        durable: Option<u32>,
        expiry_policy: Option<Symbol<'a>>,
        timeout: Option<u32>,
        dynamic: bool,
        dynamic_node_properties: Map<'a>,
        capabilities: Value<'a>,
    }

    /// The target of a link that declares and discharges transactions.
    Coordinator<'a> = 0x30 "amqp:coordinator:list" {
        capabilities: Value<'a>,
    }

    Received = 0x23 "amqp:received:list" {
        section_number: u32,
        section_offset: u64,
    }

    Accepted = 0x24 "amqp:accepted:list" {}

    Rejected<'a> = 0x25 "amqp:rejected:list" {
        error: Option<Error<'a>>,
    }

    Released = 0x26 "amqp:released:list" {}

    Modified<'a> = 0x27 "amqp:modified:list" {
        delivery_failed: bool,
        undeliverable_here: bool,
        message_annotations: Map<'a>,
    }

    Declare<'a> = 0x31 "amqp:declare:list" {
        /// Set for a distributed transaction.
        global_id: Value<'a>,
    }

    Discharge<'a> = 0x32 "amqp:discharge:list" {
        txn_id: &'a [u8],
        /// Rolls the transaction back instead of committing it.
        fail: bool,
    }

    Declared<'a> = 0x33 "amqp:declared:list" {
        txn_id: &'a [u8],
    }

    TransactionalState<'a> = 0x34 "amqp:transactional-state:list" {
        txn_id: &'a [u8],
        /// The [`DeliveryState`] that applies if the transaction commits.
        outcome: Value<'a>,
    }
}

choice! {
    TargetKind {
        Node(Target<'a>),
        Coordinator(Coordinator<'a>),
    }
}

choice! {
    DeliveryState {
        Accepted(Accepted),
        Released(Released),
        Modified(Modified<'a>),
        Rejected(Rejected<'a>),
        Received(Received),
        Declared(Declared<'a>),
        Transactional(TransactionalState<'a>),
    }
}

choice! {
    /// The body of a message to a [`Coordinator`].
    TransactionControl {
        Declare(Declare<'a>),
        Discharge(Discharge<'a>),
    }
}
