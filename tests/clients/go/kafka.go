package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

type kafkaCheck struct {
	name string
	run  func(context.Context, []string) error
}

var kafkaChecks = []kafkaCheck{
	{"records", kafkaRecords}, {"group", kafkaGroup}, {"topics", kafkaTopics}, {"transactions", kafkaTransactions},
}

// runKafka checks brokers with franz-go.
func runKafka(brokers []string, checks []kafkaCheck) *report {
	result := &report{Client: "franz-go", Passed: []string{}, Failed: map[string]string{}}
	for _, check := range checks {
		within, cancel := context.WithTimeout(context.Background(), checkTimeout)
		if err := check.run(within, brokers); err != nil {
			result.Failed[check.name] = err.Error()
		} else {
			result.Passed = append(result.Passed, check.name)
		}
		cancel()
	}
	return result
}

func kafkaSend(within context.Context, brokers []string, topic string, values ...string) error {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(brokers...), kgo.AllowAutoTopicCreation(), kgo.ProducerBatchCompression(kgo.ZstdCompression()))
	if err != nil {
		return err
	}
	defer client.Close()
	records := make([]*kgo.Record, len(values))
	for place, value := range values {
		headers := []kgo.RecordHeader{{Key: "a", Value: []byte("1")}, {Key: "a", Value: []byte("2")}}
		records[place] = &kgo.Record{Topic: topic, Key: []byte("k" + value), Value: []byte(value), Headers: headers}
	}
	return client.ProduceSync(within, records...).FirstErr()
}

// kafkaRead reads the next records of a topic for a group, and commits them.
func kafkaRead(within context.Context, brokers []string, topic, group string, count int) ([]*kgo.Record, error) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(brokers...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	var records []*kgo.Record
	for len(records) < count {
		fetches := client.PollFetches(within)
		if err := fetches.Err(); err != nil {
			return nil, fmt.Errorf("got %d of %d: %w", len(records), count, err)
		}
		records = append(records, fetches.Records()...)
	}
	return records, client.CommitRecords(within, records...)
}

func kafkaRecords(within context.Context, brokers []string) error {
	values := make([]string, 500)
	for number := range values {
		values[number] = strconv.Itoa(number)
	}
	if err := kafkaSend(within, brokers, "go.records", values...); err != nil {
		return err
	}
	records, err := kafkaRead(within, brokers, "go.records", "go-records", len(values))
	if err != nil {
		return err
	}
	for place, record := range records {
		headers := record.Headers
		if string(record.Value) != values[place] || string(record.Key) != "k"+values[place] || record.Offset != int64(place) ||
			len(headers) != 2 || headers[0].Key != headers[1].Key || string(headers[1].Value) != "2" {
			return fmt.Errorf("record %d is %+v", place, record)
		}
	}
	return nil
}

func kafkaGroup(within context.Context, brokers []string) error {
	for _, values := range [][]string{{"1", "2"}, {"later"}} {
		if err := kafkaSend(within, brokers, "go.group", values...); err != nil {
			return err
		}
		records, err := kafkaRead(within, brokers, "go.group", "go-group", len(values))
		if err != nil {
			return err
		}
		if string(records[0].Value) != values[0] {
			return fmt.Errorf("got %q, not %q", records[0].Value, values[0])
		}
	}
	return nil
}

func kafkaTopics(within context.Context, brokers []string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer client.Close()
	keeper := kadm.NewClient(client)
	if _, err := keeper.CreateTopic(within, 3, -1, nil, "go.topics"); err != nil {
		return err
	}
	if grown, err := keeper.UpdatePartitions(within, 4, "go.topics"); err != nil || grown.Error() != nil {
		return fmt.Errorf("no fourth partition: %v, %v", err, grown)
	}
	listed, err := keeper.ListTopics(within, "go.topics")
	if err != nil || len(listed["go.topics"].Partitions) != 4 {
		return fmt.Errorf("listed as %v (%v)", listed, err)
	}
	if _, err := keeper.DeleteTopic(within, "go.topics"); err != nil {
		return err
	}
	listed, err = keeper.ListTopics(within)
	if err != nil || slices.Contains(listed.Names(), "go.topics") {
		return fmt.Errorf("still listed: %v (%v)", listed, err)
	}
	return nil
}

// kafkaTransactions runs them as KIP-890 has it: each with an epoch of its own.
func kafkaTransactions(within context.Context, brokers []string) error {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(brokers...), kgo.AllowAutoTopicCreation(), kgo.TransactionalID("go"), kgo.DefaultProduceTopic("go.transactions"))
	if err != nil {
		return err
	}
	defer client.Close()
	for _, value := range []string{"no", "a", "no", "b"} {
		err := errors.Join(client.BeginTransaction(), client.ProduceSync(within, kgo.StringRecord(value)).FirstErr(),
			client.EndTransaction(within, value != "no"))
		if err != nil {
			return err
		}
	}
	if _, epoch, err := client.ProducerID(within); epoch < 3 {
		return fmt.Errorf("the epoch is %d (%v)", epoch, err)
	}
	records, err := kafkaRead(within, brokers, "go.transactions", "go-transactions", 2)
	if err != nil || string(records[0].Value)+string(records[1].Value) != "ab" {
		return fmt.Errorf("read %v (%v)", records, err)
	}
	return nil
}
