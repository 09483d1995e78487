package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	quipuv1 "school/quipu/v1"
)

// Cluster is a connection for the generated clients that follows the leader of one partition.
// It does not look for another node when its own is down.
type Cluster struct {
	mutex       sync.Mutex
	address     string
	connections map[string]*grpc.ClientConn
}

// NewCluster sends its first call to the node at address.
func NewCluster(address string) *Cluster {
	return &Cluster{address: address, connections: map[string]*grpc.ClientConn{}}
}

// Invoke repeats a call until ctx ends, but only while it is certain to have had no effect:
// an append without a producer id could otherwise be stored twice.
func (c *Cluster) Invoke(
	ctx context.Context, method string, request, response any, options ...grpc.CallOption,
) error {
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		connection, err := c.connection()
		if err != nil {
			return err
		}
		err = connection.Invoke(ctx, method, request, response, options...)
		detail := Detail(err)
		if !detail.GetRetriable() || detail.Outcome != quipuv1.Outcome_DEFINITE {
			return err
		}
		if detail.Code == quipuv1.ErrorCode_NOT_LEADER && detail.LeaderAddress != "" {
			log.Println("following the leader to", detail.LeaderAddress)
			c.mutex.Lock()
			c.address = detail.LeaderAddress
			c.mutex.Unlock()
		}
		select {
		case <-ctx.Done():
			return errors.Join(err, ctx.Err())
		case <-time.After(max(pause, time.Duration(detail.RetryAfterMs)*time.Millisecond)):
		}
	}
}

// NewStream opens a stream to the node of the last call, and repeats nothing.
func (c *Cluster) NewStream(
	ctx context.Context, stream *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	connection, err := c.connection()
	if err != nil {
		return nil, err
	}
	return connection.NewStream(ctx, stream, method, options...)
}

// Close fails the calls that are still running.
func (c *Cluster) Close() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, connection := range c.connections {
		connection.Close()
	}
}

// Detail returns the node's description of an error. It is nil for a success, and for an error of
// the transport, whose outcome is unknown.
func Detail(err error) *quipuv1.Error {
	for _, detail := range status.Convert(err).Details() {
		if detail, ok := detail.(*quipuv1.Error); ok {
			return detail
		}
	}
	return nil
}

func (c *Cluster) connection() (*grpc.ClientConn, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if connection, ok := c.connections[c.address]; ok {
		return connection, nil
	}
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection, err := grpc.NewClient(c.address, plain)
	if err == nil {
		c.connections[c.address] = connection
	}
	return connection, err
}
