// franz-go under the checks.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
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
	case "transact":
		transact(addresses, topic, os.Args[4:])
	case "consume":
		consume(addresses, topic, os.Args[4], os.Args[5])
	case "contend":
		contend(addresses, topic, os.Args[4], os.Args[5])
	}
}

func create(addresses []string, topic, partitions string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(addresses...))
	Check(err)
	defer client.Close()
	count, err := strconv.Atoi(partitions)
	Check(err)
	_, err = kadm.NewClient(client).CreateTopic(context.Background(), int32(count), -1, nil, topic)
	Check(err)
}

func settings(addresses []string, topic string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(addresses...))
	Check(err)
	defer client.Close()
	described, err := kadm.NewClient(client).DescribeTopicConfigs(context.Background(), topic)
	Check(err)
	for _, setting := range described[0].Configs {
		fmt.Printf("%s=%s\n", setting.Key, setting.MaybeValue())
	}
}

func produce(addresses []string, topic string, codec kgo.CompressionCodec) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(addresses...),
		kgo.DefaultProduceTopic(topic),
		kgo.ProducerBatchCompression(codec),
	)
	Check(err)
	defer client.Close()
	for record := range Arriving() {
		headers := make([]kgo.RecordHeader, len(record.Headers))
		for i, header := range record.Headers {
			headers[i] = kgo.RecordHeader{Key: header.Name, Value: header.Value}
		}
		sent := &kgo.Record{Key: record.Key, Value: record.Value, Headers: headers}
		client.Produce(context.Background(), sent, func(_ *kgo.Record, err error) { Check(err) })
	}
	Check(client.Flush(context.Background()))
}

// transactions.py describes this verb.
func transact(addresses []string, topic string, values []string) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(addresses...),
		kgo.TransactionalID(topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	)
	Check(err)
	defer client.Close()
	for _, value := range values {
		Check(client.BeginTransaction())
		for partition := range int32(2) {
			record := &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}
			Check(client.ProduceSync(context.Background(), record).FirstErr())
		}
		commits := kgo.TransactionEndTry(!strings.HasPrefix(value, "abort"))
		Check(client.EndTransaction(context.Background(), commits))
	}
}

func consume(addresses []string, topic, group, protocol string) {
	options := []kgo.Opt{
		kgo.SeedBrokers(addresses...),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.SessionTimeout(6 * time.Second),
		kgo.HeartbeatInterval(time.Second),
	}
	if os.Getenv("ISOLATION_LEVEL") == "read_committed" {
		options = append(options, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer(), kgo.Balancers(kgo.StickyBalancer()))
	}
	client, err := kgo.NewClient(options...)
	Check(err)
	defer client.Close()
	stopping, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	for stopping.Err() == nil {
		client.PollFetches(stopping).EachRecord(func(found *kgo.Record) {
			record := Record{Key: found.Key, Value: found.Value}
			for _, header := range found.Headers {
				record.Headers = append(record.Headers, Header{header.Key, header.Value})
			}
			Print(found.Partition, found.Offset, record)
		})
	}
}

// versions.py describes this verb.
func contend(addresses []string, topic, key, writers string) {
	count, err := strconv.Atoi(writers)
	Check(err)
	var newest atomic.Int64
	var stopping atomic.Bool
	var running sync.WaitGroup
	for writer := range count {
		client, err := kgo.NewClient(kgo.SeedBrokers(addresses...), kgo.DefaultProduceTopic(topic))
		Check(err)
		running.Go(func() {
			defer client.Close()
			for !stopping.Load() {
				version := newest.Load()
				record := kgo.KeyStringRecord(key, fmt.Sprintf("%d-%d", writer, version))
				record.Headers = []kgo.RecordHeader{
					{Key: "quipu-expected-version", Value: fmt.Append(nil, version)},
				}
				err := client.ProduceSync(context.Background(), record).FirstErr()
				if errors.Is(err, kerr.InvalidRecord) {
					fmt.Println("conflict", writer, version)
				} else {
					Check(err)
					fmt.Println("acknowledged", writer, version)
				}
				newest.CompareAndSwap(version, version+1)
			}
		})
	}
	_, err = io.ReadAll(os.Stdin)
	Check(err)
	stopping.Store(true)
	running.Wait()
}
