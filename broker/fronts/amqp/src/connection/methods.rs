//! Dispatches the methods received on a channel.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_streams::AckKind;
use wire_amqp::{AccessRequestOk, ConfirmSelectOk, Method, ReplyCode};

use crate::connection::{Connection, WithClient, send_method};
use crate::consume;
use crate::consume::{acks, get};
use crate::error::Refusal;
use crate::publish;
use crate::publish::confirms::Confirms;
use crate::session::channel::{self, Mode};
use crate::session::{exchanges, queue, transactions};

pub(crate) fn handle_method(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    method: &Method<'_>,
) -> Result<(), Refusal> {
    let id = method.id();
    let settle = |ack, kind: &AckKind| acks::settle(connection, conn, number, ack, kind);
    match method {
        Method::BasicPublish(publish) => publish::on_basic_publish(connection, number, publish),
        Method::BasicAck(ack) => settle((ack.delivery_tag, ack.multiple), &AckKind::Ack),
        // The HTTP gateway gives back the messages that it has prefetched, but has not sent to its client.
        Method::BasicNack(nack) if nack.requeue && connection.info.is_in_process() => {
            settle((nack.delivery_tag, nack.multiple), &AckKind::Release)
        }
        Method::BasicNack(nack) => settle(
            (nack.delivery_tag, nack.multiple),
            &acks::negative_ack(nack.requeue),
        ),
        // As in RabbitMQ, `basic.reject` reports a failed delivery, whereas `basic.nack` only returns the message.
        Method::BasicReject(reject) if reject.requeue => {
            settle((reject.delivery_tag, false), &AckKind::Nak { delay_ns: 0 })
        }
        Method::BasicReject(reject) => settle((reject.delivery_tag, false), &acks::negative_ack(false)),
        Method::BasicRecover(recover) => acks::recover(connection, conn, number, (recover.requeue, true)),
        Method::BasicRecoverAsync(recover) => {
            acks::recover(connection, conn, number, (recover.requeue, false))
        }
        Method::BasicQos(qos) => consume::qos::on_basic_qos(connection, conn, number, *qos),
        Method::BasicConsume(consume) => consume::consume(connection, conn, number, consume, id),
        Method::BasicCancel(cancel) => {
            consume::cancel(connection, conn, number, cancel);
            Ok(())
        }
        Method::BasicCancelOk(_) => Ok(()),
        Method::BasicGet(get) => get::get(connection, conn, number, get, id),
        Method::QueueDeclare(declare) => queue::declare(connection, conn, number, declare, id),
        Method::QueueDelete(delete) => queue::delete(connection, conn, number, delete, id),
        Method::QueuePurge(purge) => queue::purge(connection, conn, number, purge, id),
        Method::ConfirmSelect(select) => confirm_select(connection, conn, number, select.no_wait),
        Method::TxSelect(_) => transactions::select(connection, conn, number),
        Method::TxCommit(_) => transactions::commit(connection, conn, number),
        Method::TxRollback(_) => transactions::rollback(connection, conn, number),
        Method::ChannelClose(_) => {
            channel::close(connection, conn, number);
            Ok(())
        }
        Method::ChannelFlow(flow) => channel::on_channel_flow(connection, conn, number, flow.active),
        Method::ChannelFlowOk(_) => Ok(()),
        Method::ChannelOpen(_) => Err(Refusal::new(
            ReplyCode::CHANNEL_ERROR,
            "second 'channel.open' seen",
        )),
        Method::AccessRequest(_) => {
            send_method(connection, conn, number, AccessRequestOk { ticket: 1 });
            Ok(())
        }
        Method::QueueBind(bind) => exchanges::bind_queue(connection, conn, number, bind, id),
        Method::QueueUnbind(unbind) => exchanges::unbind_queue(connection, conn, number, unbind, id),
        Method::ExchangeDeclare(declare) => exchanges::declare(connection, conn, number, declare, id),
        Method::ExchangeDelete(delete) => exchanges::delete(connection, conn, number, delete, id),
        Method::ExchangeBind(bind) => exchanges::bind_exchange(connection, conn, number, bind, id),
        Method::ExchangeUnbind(unbind) => exchanges::unbind_exchange(connection, conn, number, unbind, id),
        method => {
            let text = format!("method {} is not valid from a client", method.name());
            Err(Refusal::new(ReplyCode::COMMAND_INVALID, text))
        }
    }
}

fn confirm_select(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    no_wait: bool,
) -> Result<(), Refusal> {
    let refused = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        match channel.mode {
            Mode::Transaction(_) => Some(Refusal::precondition("cannot switch from tx to confirm mode")),
            Mode::Confirm(_) => None,
            Mode::Plain => {
                channel.mode = Mode::Confirm(Confirms::default());
                None
            }
        }
    });
    refused.flatten().map_or(Ok(()), Err)?;
    if !no_wait {
        send_method(connection, conn, number, ConfirmSelectOk {});
    }
    Ok(())
}
