package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var shareChecks = []kafkaCheck{
	{"implicit", shareImplicit}, {"explicit", shareExplicit}, {"record_limit", shareRecordLimit}, {"confirmed", shareConfirmed},
}

// shareQueue creates a topic with one batch of records, and a share group of the same name that starts at the first.
func shareQueue(within context.Context, brokers []string, name string, count int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ManualFlushing(), kgo.DefaultProduceTopic(name))
	if err != nil {
		return err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	if _, err := admin.CreateTopic(within, 1, -1, nil, name); err != nil {
		return fmt.Errorf("creating the topic: %w", err)
	}
	produced := kgo.AbortingFirstErrPromise(client)
	for range count {
		client.Produce(within, kgo.StringRecord("value"), produced.Promise())
	}
	if err := errors.Join(client.Flush(within), produced.Err()); err != nil {
		return err
	}
	err = shareRewind(within, brokers, name)
	for kerr.IsRetriable(err) && within.Err() == nil {
		err = shareRewind(within, brokers, name)
	}
	if err != nil {
		return fmt.Errorf("setting the start offset: %w", err)
	}
	return nil
}

// shareRewind lets a group start at offset 0 of the topic of the same name. It uses a new client, because franz-go keeps sending
// AlterShareGroupOffsets to a former coordinator.
func shareRewind(within context.Context, brokers []string, name string) error {
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer admin.Close()
	var start kadm.Offsets
	start.AddOffset(name, 0, 0, -1)
	altered, err := admin.AlterShareGroupOffsets(within, name, start)
	return errors.Join(err, altered.Error())
}

// shareMember is a share consumer that remembers the errors of its acknowledgements.
type shareMember struct {
	*kgo.Client
	lock    sync.Mutex
	refused error
}

func newShareMember(brokers []string, name string, options ...kgo.Opt) (*shareMember, error) {
	member := &shareMember{}
	remember := kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
		member.lock.Lock()
		defer member.lock.Unlock()
		member.refused = errors.Join(member.refused, results.Error())
	})
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(brokers...), kgo.ShareGroup(name), kgo.ConsumeTopics(name),
		kgo.FetchMaxWait(100*time.Millisecond), remember)...)
	member.Client = client
	return member, err
}

func (member *shareMember) flush(within context.Context) error {
	err := member.FlushAcks(within)
	member.lock.Lock()
	defer member.lock.Unlock()
	return errors.Join(err, member.refused)
}

// expect wants the next poll to return these offsets, each with this delivery count.
func (member *shareMember) expect(within context.Context, count int32, offsets ...int64) ([]*kgo.Record, error) {
	fetches := member.PollFetches(within)
	for fetches.Empty() && fetches.Err() == nil {
		fetches = member.PollFetches(within)
	}
	records := fetches.Records()
	matches := func(record *kgo.Record, offset int64) bool {
		return record.Offset == offset && record.DeliveryCount() == count
	}
	if err := fetches.Err(); err != nil || !slices.EqualFunc(records, offsets, matches) {
		return nil, fmt.Errorf("got %d records, not %v with count %d (%v)", len(records), offsets, count, err)
	}
	return records, nil
}

// shareImplicit leaves accepting to the next poll.
func shareImplicit(within context.Context, brokers []string) error {
	const name = "go.implicit"
	if err := shareQueue(within, brokers, name, 3); err != nil {
		return err
	}
	member, err := newShareMember(brokers, name)
	if err != nil {
		return err
	}
	defer member.Close()
	if _, err := member.expect(within, 1, 0, 1, 2); err != nil {
		return err
	}
	if err := kafkaSend(within, brokers, name, "later"); err != nil {
		return err
	}
	if _, err := member.expect(within, 1, 3); err != nil {
		return err
	}
	if err := member.flush(within); err != nil {
		return err
	}
	// Closing releases the last poll's record, and no other.
	member.Close()
	successor, err := newShareMember(brokers, name)
	if err != nil {
		return err
	}
	defer successor.Close()
	_, err = successor.expect(within, 2, 3)
	return err
}

func shareExplicit(within context.Context, brokers []string) error {
	const name = "go.explicit"
	if err := shareQueue(within, brokers, name, 4); err != nil {
		return err
	}
	member, err := newShareMember(brokers, name)
	if err != nil {
		return err
	}
	defer member.Close()
	records, err := member.expect(within, 1, 0, 1, 2, 3)
	if err != nil {
		return err
	}
	records[3].Ack(kgo.AckRenew)
	if err := member.flush(within); err != nil {
		return err
	}
	for place, status := range []kgo.AckStatus{kgo.AckAccept, kgo.AckRelease, kgo.AckReject, kgo.AckAccept} {
		records[place].Ack(status)
	}
	if err := member.flush(within); err != nil {
		return err
	}
	_, err = member.expect(within, 2, 1)
	return err
}

func shareRecordLimit(within context.Context, brokers []string) error {
	const name = "go.limit"
	if err := shareQueue(within, brokers, name, 5); err != nil {
		return err
	}
	member, err := newShareMember(brokers, name, kgo.ShareMaxRecords(2), kgo.ShareMaxRecordsStrict())
	if err != nil {
		return err
	}
	defer member.Close()
	for _, offsets := range [][]int64{{0, 1}, {2, 3}, {4}} {
		if _, err := member.expect(within, 1, offsets...); err != nil {
			return err
		}
	}
	return member.flush(within)
}

// shareConfirmed finishes a topic in small fetches. A record may come again only until its acceptance is confirmed.
func shareConfirmed(within context.Context, brokers []string) error {
	const name, count = "go.confirmed", 20
	if err := shareQueue(within, brokers, name, count); err != nil {
		return err
	}
	member, err := newShareMember(brokers, name, kgo.ShareMaxRecords(2), kgo.ShareMaxRecordsStrict())
	if err != nil {
		return err
	}
	defer member.Close()
	delivered, confirmed := map[int64]bool{}, map[int64]bool{}
	for len(delivered) < count {
		records := member.PollFetches(within).Records()
		if within.Err() != nil {
			return fmt.Errorf("got %d of %d records", len(delivered), count)
		}
		for _, record := range records {
			if confirmed[record.Offset] {
				return fmt.Errorf("offset %d came again after its confirmation", record.Offset)
			}
			delivered[record.Offset] = true
			record.Ack(kgo.AckAccept)
		}
		isConfirmed := member.flush(within) == nil
		for _, record := range records {
			confirmed[record.Offset] = isConfirmed
		}
	}
	return nil
}
