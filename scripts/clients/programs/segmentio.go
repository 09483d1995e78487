// segmentio/kafka-go under the checks.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/segmentio/kafka-go"
)

var codecs = map[string]kafka.Compression{
	"gzip":   kafka.Gzip,
	"snappy": kafka.Snappy,
	"lz4":    kafka.Lz4,
	"zstd":   kafka.Zstd,
}

func main() {
	addresses, topic := strings.Split(os.Args[2], ","), os.Args[3]
	switch os.Args[1] {
	case "create":
		create(addresses, topic, os.Args[4])
	case "settings":
		settings(addresses, topic)
	case "produce":
		produce(addresses, topic, codecs[os.Args[4]])
	case "consume":
		consume(addresses, topic, os.Args[4])
	}
}

func create(addresses []string, topic, partitions string) {
	count, err := strconv.Atoi(partitions)
	Check(err)
	config := kafka.TopicConfig{Topic: topic, NumPartitions: count, ReplicationFactor: 3}
	client := &kafka.Client{Addr: kafka.TCP(addresses...)}
	request := &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{config}}
	created, err := client.CreateTopics(context.Background(), request)
	Check(err)
	Check(created.Errors[topic])
}

func settings(addresses []string, topic string) {
	resource := kafka.DescribeConfigRequestResource{
		ResourceType: kafka.ResourceTypeTopic,
		ResourceName: topic,
	}
	client := &kafka.Client{Addr: kafka.TCP(addresses...)}
	request := &kafka.DescribeConfigsRequest{
		Resources: []kafka.DescribeConfigRequestResource{resource},
	}
	described, err := client.DescribeConfigs(context.Background(), request)
	Check(err)
	for _, setting := range described.Resources[0].ConfigEntries {
		fmt.Printf("%s=%s\n", setting.ConfigName, setting.ConfigValue)
	}
}

func produce(addresses []string, topic string, codec kafka.Compression) {
	writer := &kafka.Writer{
		Addr:         kafka.TCP(addresses...),
		Topic:        topic,
		Balancer:     &kafka.Hash{},
		RequiredAcks: kafka.RequireAll,
		Compression:  codec,
		BatchTimeout: 5 * time.Millisecond,
		Async:        true,
		Completion:   func(_ []kafka.Message, err error) { Check(err) },
		// It looks for leaders only by a timer of up to 6 s, and its 10 attempts take about 7 s.
		MaxAttempts: 60,
	}
	for record := range Arriving() {
		message := kafka.Message{Key: record.Key, Value: record.Value}
		for _, header := range record.Headers {
			message.Headers = append(message.Headers, kafka.Header{Key: header.Name, Value: header.Value})
		}
		Check(writer.WriteMessages(context.Background(), message))
	}
	Check(writer.Close())
}

func consume(addresses []string, topic, group string) {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:           addresses,
		GroupID:           group,
		Topic:             topic,
		StartOffset:       kafka.FirstOffset,
		SessionTimeout:    6 * time.Second,
		HeartbeatInterval: time.Second,
		CommitInterval:    time.Second,
	})
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	for {
		message, err := reader.ReadMessage(stopping)
		if errors.Is(err, context.Canceled) {
			break
		}
		Check(err)
		record := Record{Key: message.Key, Value: message.Value}
		for _, header := range message.Headers {
			record.Headers = append(record.Headers, Header{header.Key, header.Value})
		}
		Print(int32(message.Partition), message.Offset, record)
	}
	Check(reader.Close())
}
