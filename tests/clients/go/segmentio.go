package main

import (
	"context"
	"fmt"
	"time"

	"github.com/segmentio/kafka-go"
)

// readWithKafkaGo prints a topic with segmentio/kafka-go. Once the reader idles at the end, it appends "end" and stops there.
func readWithKafkaGo(broker, topic string) error {
	within, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{broker}, Topic: topic, MaxWait: time.Second})
	defer reader.Close()
	go func() {
		for within.Err() == nil && reader.Stats().Timeouts == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		if kafkaSend(within, []string{broker}, topic, "end") != nil {
			cancel()
		}
	}()
	for range 100 {
		message, err := reader.ReadMessage(within)
		if err != nil {
			return err
		}
		fmt.Printf("%d %s\n", message.Offset, message.Value)
		if string(message.Value) == "end" {
			break
		}
	}
	return nil
}
