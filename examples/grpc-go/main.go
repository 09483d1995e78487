// School decides over tags through a generated gRPC client (docs/generated-clients.md).
//
//	go generate && go run . -node localhost:9400
package main

//go:generate bash generate.sh

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"time"

	quipuv1 "school/quipu/v1"
)

func main() {
	node := flag.String("node", "localhost:9400", "the address of any node")
	topic := flag.String("topic", "school-go", "the topic to create")
	flag.Parse()
	if err := run(*node, *topic); err != nil {
		log.Fatal(err)
	}
}

func run(node, topic string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster := NewCluster(node)
	defer cluster.Close()
	admin := quipuv1.NewAdminClient(cluster)
	events := quipuv1.NewLogClient(cluster)
	tags := quipuv1.NewTagsClient(cluster)

	_, err := admin.CreateTopic(ctx, &quipuv1.CreateTopicRequest{
		Topic: topic, Partitions: 1, Configs: map[string]string{"tags": "indexed"},
	})
	if err != nil && Detail(err).GetCode() != quipuv1.ErrorCode_TOPIC_EXISTS {
		return fmt.Errorf("can't create the topic: %w", err)
	}

	defined := Batch("course.defined", `{"seats": 1}`, "course:c1")
	appended, err := events.Append(ctx, &quipuv1.AppendRequest{Topic: topic, Batch: defined})
	if err != nil {
		return fmt.Errorf("can't define the course: %w", err)
	}
	fmt.Println("defined the course at offset", appended.GetBaseOffset())

	query := []*quipuv1.TagItem{{Tags: []string{"course:c1"}}}
	condition, err := read(ctx, tags, topic, query)
	if err != nil {
		return err
	}

	// Both students have seen the last seat, but only the first gets it.
	for _, student := range []string{"student:ada", "student:bob"} {
		batch := Batch("student.subscribed", "{}", "course:c1", student)
		appended, err := tags.AppendIf(ctx, &quipuv1.AppendIfRequest{
			Condition: condition, Append: &quipuv1.AppendRequest{Topic: topic, Batch: batch},
		})
		switch {
		case err == nil:
			fmt.Println(student, "subscribed at offset", appended.GetBaseOffset())
		case Detail(err).GetCode() == quipuv1.ErrorCode_END_OFFSET_CONFLICT:
			fmt.Println(student, "has a conflict, and reads again")
		default:
			return fmt.Errorf("can't subscribe %s: %w", student, err)
		}
	}
	_, err = read(ctx, tags, topic, query)
	return err
}

// read prints the events of a query, and returns the condition that no further one has come.
func read(
	ctx context.Context, tags quipuv1.TagsClient, topic string, query []*quipuv1.TagItem,
) (*quipuv1.TagCondition, error) {
	condition := &quipuv1.TagCondition{Query: query}
	for {
		page, err := tags.Query(ctx, &quipuv1.QueryTagsRequest{
			Topic: topic, Query: query, FromOffset: condition.FromOffset,
		})
		if err != nil {
			return nil, fmt.Errorf("can't query: %w", err)
		}
		for _, event := range page.Events {
			fmt.Printf("read %d: %s [%s] %s\n",
				event.Offset, header(event, "ce_type"), header(event, "ce_tags"), event.Value)
		}
		condition.FromOffset = page.NextOffset
		condition.Token = cmp.Or(condition.Token, page.Token)
		if !page.More {
			return condition, nil
		}
	}
}

func header(event *quipuv1.Event, name string) []byte {
	for _, header := range event.Headers {
		if string(header.Name) == name {
			return header.Value
		}
	}
	return nil
}
