package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"reflect"
	"strconv"
	"time"

	"github.com/Azure/go-amqp"
)

var amqp10Parts = map[string][]struct {
	name string
	run  func(amqp10Client)
}{
	"all": {
		{"queues", amqp10Queues},
		{"outcomes", amqp10Outcomes},
		{"large_message", amqp10LargeMessage},
		{"refusals", amqp10Refusals},
		{"replies", amqp10Replies},
	},
	"failover": {{"failover", amqp10Failover}},
}

// runAMQP10 checks a broker with go-amqp.
func runAMQP10(address, part string) *report {
	result := &report{Client: "go-amqp", Passed: []string{}, Failed: map[string]string{}}
	for _, check := range amqp10Parts[part] {
		if err := amqp10Check(address, check.run); err != nil {
			result.Failed[check.name] = err.Error()
		} else {
			result.Passed = append(result.Passed, check.name)
		}
	}
	return result
}

// amqp10Check runs a check, which fails by panicking, on a new connection.
func amqp10Check(address string, check func(amqp10Client)) (err error) {
	defer func() {
		if problem := recover(); problem != nil {
			err = fmt.Errorf("%.500s", fmt.Sprint(problem))
		}
	}()
	within, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	connection := must(amqp.Dial(within, address, nil))
	defer connection.Close()
	check(amqp10Client{within, must(connection.NewSession(within, nil)), must(url.Parse(address)).User.Username()})
	return nil
}

func succeed(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func mustEqual(got, wanted any, what string) {
	if !reflect.DeepEqual(got, wanted) {
		panic(fmt.Sprintf("%s: %#v, not %#v", what, got, wanted))
	}
}

func uniqueName() string {
	return "go." + rand.Text()
}

// amqp10Client is a session, and the context that limits all waits of a check.
type amqp10Client struct {
	context.Context
	session *amqp.Session
	user    string
}

func (c amqp10Client) sender(address string) *amqp.Sender {
	return must(c.session.NewSender(c, address, nil))
}

func (c amqp10Client) receiver(address string) *amqp.Receiver {
	return must(c.session.NewReceiver(c, address, &amqp.ReceiverOptions{Credit: 50}))
}

func (c amqp10Client) send(sender *amqp.Sender, message *amqp.Message) amqp.DeliveryState {
	receipt := must(sender.SendWithReceipt(c, message, nil))
	return must(receipt.Wait(c))
}

func (c amqp10Client) deliver(sender *amqp.Sender, message *amqp.Message) {
	mustEqual(c.send(sender, message), &amqp.StateAccepted{}, "outcome")
}

func (c amqp10Client) receive(receiver *amqp.Receiver, body string) *amqp.Message {
	message := must(receiver.Receive(c, nil))
	mustEqual(string(message.GetData()), body, "body")
	return message
}

func durable(body string, properties *amqp.MessageProperties) *amqp.Message {
	return &amqp.Message{Header: &amqp.MessageHeader{Durable: true}, Properties: properties, Data: [][]byte{[]byte(body)}}
}

func amqp10Queues(c amqp10Client) {
	queue := uniqueName()
	sender, receiver := c.sender(queue), c.receiver(queue)
	first := durable("0", &amqp.MessageProperties{
		MessageID:          amqp.UUID{1, 2, 3},
		UserID:             []byte(c.user),
		To:                 &queue,
		Subject:            new("subject"),
		ReplyTo:            new("/queues/replies"),
		CorrelationID:      uint64(42),
		ContentType:        new("text/plain"),
		ContentEncoding:    new("identity"),
		AbsoluteExpiryTime: new(time.UnixMilli(4_000_000_000_500)),
		CreationTime:       new(time.UnixMilli(1_700_000_000_250)),
		GroupID:            new("group"),
		GroupSequence:      new(uint32(7)),
		ReplyToGroupID:     new("reply group"),
	})
	first.ApplicationProperties = map[string]any{
		"text": "é", "flag": true, "none": nil, "byte": int8(-1), "ushort": uint16(2), "ulong": uint64(1 << 63),
		"float": float32(1.5), "bytes": []byte{0}, "uuid": amqp.UUID{4},
	}
	c.deliver(sender, first)
	for number := 1; number < 300; number++ {
		c.deliver(sender, durable(strconv.Itoa(number), nil))
	}
	for number := range 300 {
		got := c.receive(receiver, strconv.Itoa(number))
		succeed(receiver.AcceptMessage(c, got))
		if number == 0 {
			mustEqual(got.Properties, first.Properties, "properties")
			mustEqual(got.ApplicationProperties, first.ApplicationProperties, "application properties")
		}
	}
}

func amqp10Outcomes(c amqp10Client) {
	queue := uniqueName()
	sender, receiver := c.sender(queue), c.receiver(queue)
	c.deliver(sender, durable("returned", nil))
	succeed(receiver.ReleaseMessage(c, c.receive(receiver, "returned")))
	got := c.receive(receiver, "returned")
	mustEqual([]any{got.Header.DeliveryCount, got.Header.FirstAcquirer}, []any{uint32(0), false}, "released")
	changes := &amqp.ModifyMessageOptions{DeliveryFailed: true, Annotations: amqp.Annotations{"x-opt-reason": "busy"}}
	succeed(receiver.ModifyMessage(c, got, changes))
	got = c.receive(receiver, "returned")
	mustEqual([]any{got.Header.DeliveryCount, got.Annotations["x-opt-reason"]}, []any{uint32(1), "busy"}, "modified")
	succeed(receiver.RejectMessage(c, got, nil))
	c.deliver(sender, durable("unsettled", nil))
	c.receive(receiver, "unsettled")
	succeed(receiver.Close(c))
	receiver = c.receiver(queue)
	c.receive(receiver, "unsettled")
	c.deliver(sender, durable("marker", nil))
	c.receive(receiver, "marker")
}

func amqp10LargeMessage(c amqp10Client) {
	queue, body := uniqueName(), make([]byte, 600_000)
	must(rand.Read(body))
	c.deliver(c.sender(queue), durable(string(body), nil))
	receiver := c.receiver(queue)
	succeed(receiver.AcceptMessage(c, c.receive(receiver, string(body))))
}

func amqp10Refusals(c amqp10Client) {
	_, sending := c.session.NewSender(c, "/queues/"+uniqueName(), nil)
	_, receiving := c.session.NewReceiver(c, "/queues/"+uniqueName(), nil)
	for _, err := range []error{sending, receiving} {
		if refusal, ok := errors.AsType[*amqp.Error](err); !ok || refusal.Condition != amqp.ErrCondNotFound {
			panic(fmt.Sprintf("%v, not amqp:not-found", err))
		}
	}
	outcome := c.send(c.sender("/exchanges/amq.direct/"+uniqueName()), durable("unroutable", nil))
	mustEqual(outcome, &amqp.StateReleased{}, "outcome")
}

func amqp10Replies(c amqp10Client) {
	queue := uniqueName()
	answers := must(c.session.NewReceiver(c, "", &amqp.ReceiverOptions{DynamicAddress: true}))
	c.deliver(c.sender(queue), durable("ping", &amqp.MessageProperties{MessageID: "1", ReplyTo: new(answers.Address())}))
	request := c.receive(c.receiver(queue), "ping").Properties
	c.deliver(c.sender(*request.ReplyTo), durable("pong", &amqp.MessageProperties{CorrelationID: request.MessageID}))
	mustEqual(c.receive(answers, "pong").Properties.CorrelationID, "1", "correlation-id")
}

func amqp10Failover(c amqp10Client) {
	sender, receiver := c.sender("/queues/failover"), c.receiver("/queues/failover")
	received := map[any]bool{}
	accept := func(message *amqp.Message) {
		received[message.Properties.MessageID] = true
		succeed(receiver.AcceptMessage(c, message))
	}
	for number := range uint64(400) {
		if number == 200 {
			fmt.Println("half")
			bufio.NewScanner(os.Stdin).Scan()
		}
		for accepted := false; !accepted; {
			_, accepted = c.send(sender, durable("work", &amqp.MessageProperties{MessageID: number})).(*amqp.StateAccepted)
		}
		for message := receiver.Prefetched(); message != nil; message = receiver.Prefetched() {
			accept(message)
		}
	}
	for number := range uint64(400) {
		for !received[number] {
			accept(must(receiver.Receive(c, nil)))
		}
	}
}
