// sarama under the checks.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/IBM/sarama"
)

var codecs = map[string]sarama.CompressionCodec{
	"none":   sarama.CompressionNone,
	"gzip":   sarama.CompressionGZIP,
	"snappy": sarama.CompressionSnappy,
	"lz4":    sarama.CompressionLZ4,
	"zstd":   sarama.CompressionZSTD,
}

func main() {
	sarama.Logger = log.New(os.Stderr, "", log.LstdFlags)
	addresses, topic := strings.Split(os.Args[2], ","), os.Args[3]
	switch os.Args[1] {
	case "create":
		create(addresses, topic, os.Args[4])
	case "settings":
		settings(addresses, topic)
	case "produce":
		produce(addresses, topic, codecs[os.Args[4]])
	case "transact":
		transact(addresses, topic, os.Args[4:])
	case "consume":
		consume(addresses, topic, os.Args[4])
	}
}

func create(addresses []string, topic, partitions string) {
	admin, err := sarama.NewClusterAdmin(addresses, sarama.NewConfig())
	Check(err)
	defer admin.Close()
	count, err := strconv.Atoi(partitions)
	Check(err)
	detail := &sarama.TopicDetail{NumPartitions: int32(count), ReplicationFactor: -1}
	Check(admin.CreateTopic(topic, detail, false))
}

func settings(addresses []string, topic string) {
	admin, err := sarama.NewClusterAdmin(addresses, sarama.NewConfig())
	Check(err)
	defer admin.Close()
	resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: topic}
	described, err := admin.DescribeConfig(resource)
	Check(err)
	for _, setting := range described {
		fmt.Printf("%s=%s\n", setting.Name, setting.Value)
	}
}

func produce(addresses []string, topic string, codec sarama.CompressionCodec) {
	config := sarama.NewConfig()
	config.Producer.Compression = codec
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Retry.Max = 100
	config.Producer.Return.Successes = true
	config.Net.MaxOpenRequests = 1
	producer, err := sarama.NewAsyncProducer(addresses, config)
	Check(err)
	// It gives up what it repeats when it is closed, so all answers come before.
	var answers sync.WaitGroup
	go func() {
		for range producer.Successes() {
			answers.Done()
		}
	}()
	go func() {
		for failure := range producer.Errors() {
			Check(failure)
		}
	}()
	for record := range Arriving() {
		message := &sarama.ProducerMessage{Topic: topic}
		if record.Key != nil {
			message.Key = sarama.ByteEncoder(record.Key)
		}
		if record.Value != nil {
			message.Value = sarama.ByteEncoder(record.Value)
		}
		for _, header := range record.Headers {
			pair := sarama.RecordHeader{Key: []byte(header.Name), Value: header.Value}
			message.Headers = append(message.Headers, pair)
		}
		answers.Add(1)
		producer.Input() <- message
	}
	answers.Wait()
	Check(producer.Close())
}

// transactions.py describes this verb.
func transact(addresses []string, topic string, values []string) {
	config := sarama.NewConfig()
	config.Producer.Transaction.ID = topic
	config.Producer.Idempotent = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Net.MaxOpenRequests = 1
	producer, err := sarama.NewSyncProducer(addresses, config)
	Check(err)
	for _, value := range values {
		Check(producer.BeginTxn())
		Check(producer.SendMessages([]*sarama.ProducerMessage{
			{Topic: topic, Partition: 0, Value: sarama.StringEncoder(value)},
			{Topic: topic, Partition: 1, Value: sarama.StringEncoder(value)},
		}))
		if strings.HasPrefix(value, "abort") {
			Check(producer.AbortTxn())
		} else {
			Check(producer.CommitTxn())
		}
	}
	Check(producer.Close())
}

func consume(addresses []string, topic, group string) {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Session.Timeout = 6 * time.Second
	config.Consumer.Group.Heartbeat.Interval = time.Second
	if os.Getenv("ISOLATION_LEVEL") == "read_committed" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	consumer, err := sarama.NewConsumerGroup(addresses, group, config)
	Check(err)
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	// Returns at each rebalance.
	for stopping.Err() == nil {
		Check(consumer.Consume(stopping, []string{topic}, printer{}))
	}
	Check(consumer.Close())
}

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(
	session sarama.ConsumerGroupSession,
	claim sarama.ConsumerGroupClaim,
) error {
	for message := range claim.Messages() {
		record := Record{Key: message.Key, Value: message.Value}
		for _, header := range message.Headers {
			record.Headers = append(record.Headers, Header{string(header.Key), header.Value})
		}
		Print(message.Partition, message.Offset, record)
		session.MarkMessage(message, "")
	}
	return nil
}
