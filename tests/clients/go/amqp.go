package main

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
)

// runAMQP checks a broker with amqp091-go.
func runAMQP(url string) *report {
	within, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	if err := amqpWork(within, url); err != nil {
		return &report{Client: "amqp091-go", Failed: map[string]string{"work": err.Error()}}
	}
	return &report{Client: "amqp091-go", Passed: []string{"work"}}
}

func amqpWork(within context.Context, url string) error {
	connection, err := amqp.Dial(url)
	if err != nil {
		return err
	}
	defer connection.Close()
	channel, err := connection.Channel()
	if err != nil {
		return err
	}
	err = errors.Join(channel.Confirm(false), channel.Qos(1, 0, false), channel.ExchangeDeclare("go", "topic", true, false, false, false, nil))
	for _, queue := range []string{"go.a", "go.b"} {
		_, declared := channel.QueueDeclare(queue, true, false, false, false, nil)
		err = errors.Join(err, declared, channel.QueueBind(queue, "a.*", "go", false, nil))
	}
	if err != nil {
		return err
	}
	for number := range byte(50) {
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Headers: amqp.Table{"n": int32(number)}, Body: []byte{number}}
		sent, err := channel.PublishWithDeferredConfirm("go", "a.b", true, false, message)
		if err != nil {
			return err
		}
		if confirmed, err := sent.WaitContext(within); !confirmed {
			return fmt.Errorf("%d is not confirmed: %v", number, err)
		}
	}
	return errors.Join(amqpRead(within, channel, "go.a"), amqpRead(within, channel, "go.b"))
}

func amqpRead(within context.Context, channel *amqp.Channel, queue string) error {
	reader, err := channel.ConsumeWithContext(within, queue, "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	err = (<-reader).Nack(false, true)
	for number := byte(0); number < 50 && err == nil; number++ {
		got := <-reader
		if string(got.Body) != string([]byte{number}) || got.Headers["n"] != int32(number) || got.Redelivered != (number == 0) {
			return fmt.Errorf("message %d of %s is %+v", number, queue, got)
		}
		err = got.Ack(false)
	}
	return err
}
