// Creates streams and appends to them in turns by a schedule, which `nats bench` can't. Tells how
// long each record took from when it was due until it was acknowledged.
//
// Arguments: addresses, number of streams, bytes of the value, records a second, seconds before
// measuring, seconds of measuring.
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// More than ever wait: a publisher that is held back would be late for its schedule.
const unansweredMax = 1_000_000

// An overloaded server drops records without an answer.
const answerTimeout = 2 * time.Minute

func main() {
	value := make([]byte, number(os.Args[3]))
	_, err := rand.Read(value)
	check(err)
	gap := time.Second / time.Duration(number(os.Args[4]))
	connection, err := nats.Connect(os.Args[1])
	check(err)
	stream, err := jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(unansweredMax),
		jetstream.WithPublishAsyncTimeout(answerTimeout))
	check(err)
	names := make([]string, number(os.Args[2]))
	for index := range names {
		names[index] = fmt.Sprint("paced-", index)
		deadline, cancel := context.WithTimeout(context.Background(), answerTimeout)
		// By default a stream is stored in files, and its name is its subject.
		_, err = stream.CreateStream(deadline, jetstream.StreamConfig{Name: names[index], Replicas: 3})
		cancel()
		check(err)
	}

	start := time.Now()
	warm := start.Add(time.Duration(number(os.Args[5])) * time.Second)
	end := warm.Add(time.Duration(number(os.Args[6])) * time.Second)
	took := make([]time.Duration, end.Sub(start)/gap)
	var waiting sync.WaitGroup
	for index := range took {
		due := start.Add(time.Duration(index) * gap)
		sleepUntil(due)
		answer, err := stream.PublishAsync(names[index%len(names)], value)
		check(err)
		// Acknowledgements of different streams come in any order.
		waiting.Go(func() {
			select {
			case <-answer.Ok():
				took[index] = time.Since(due)
			case err := <-answer.Err():
				check(err)
			}
		})
	}
	waiting.Wait()
	took = took[warm.Sub(start)/gap:]
	slices.Sort(took)
	for _, part := range []struct {
		name     string
		thousand int
	}{{"p50", 500}, {"p99", 990}, {"p999", 999}} {
		longest := took[len(took)*part.thousand/1000]
		fmt.Printf("%s_ms %.4f\n", part.name, longest.Seconds()*1000)
	}
}

// Go's own timers may be a millisecond late.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := syscall.NsecToTimespec(left.Nanoseconds())
		// Interrupted by a signal it is asked again.
		_ = syscall.Nanosleep(&pause, nil)
	}
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
