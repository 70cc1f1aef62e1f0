// The measured calls. They use etcd's generated stubs, so no library repeats or redirects them.

package main

import (
	"context"
	"fmt"
	"log"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	listedKeys          = 5000
	putsPerTransaction  = 100
	renewedLeaseSeconds = 60
	lockLeaseSeconds    = 600
	// With this window, the flow control of HTTP/2 adds no round trip to a list.
	windowBytes = 16 << 20
)

var (
	ctx   = context.Background()
	value = make([]byte, 100)
)

// A client has a connection and a key of its own.
type client struct {
	connection *grpc.ClientConn
	kv         pb.KVClient
	key        []byte
	// The watch for this client's puts runs at this endpoint.
	nextEndpoint string
}

// Each of these prepares a call, and returns the function that makes it once. A failed call ends the program.
var calls = map[string]func(client) func(){
	"put":     preparePut,
	"get":     prepareGet,
	"renewal": prepareRenewal,
	"event":   prepareEvent,
	"list":    prepareList,
	"lock":    prepareLock,
}

func connect(endpoint string) *grpc.ClientConn {
	return must(grpc.NewClient(endpoint,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(windowBytes),
		grpc.WithInitialConnWindowSize(windowBytes)))
}

func (c client) put() error {
	_, err := c.kv.Put(ctx, &pb.PutRequest{Key: c.key, Value: value})
	return err
}

func (c client) grantLease(seconds int64) int64 {
	return must(pb.NewLeaseClient(c.connection).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: seconds})).ID
}

func (c client) read(request *pb.RangeRequest, expectedKeys int) {
	if found := len(must(c.kv.Range(ctx, request)).Kvs); found != expectedKeys {
		log.Fatalf("a read returned %d keys instead of %d", found, expectedKeys)
	}
}

func (c client) writeListedKeys() {
	var puts []*pb.RequestOp
	for number := range listedKeys {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "list/%04d", number), Value: value}
		puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		if len(puts) == putsPerTransaction {
			must(c.kv.Txn(ctx, &pb.TxnRequest{Success: puts}))
			puts = nil
		}
	}
}

func preparePut(c client) func() {
	return func() { check(c.put()) }
}

func prepareGet(c client) func() {
	check(c.put())
	return func() { c.read(&pb.RangeRequest{Key: c.key}, 1) }
}

func prepareRenewal(c client) func() {
	lease := c.grantLease(renewedLeaseSeconds)
	stream := must(pb.NewLeaseClient(c.connection).LeaseKeepAlive(ctx))
	return func() {
		check(stream.Send(&pb.LeaseKeepAliveRequest{ID: lease}))
		if must(stream.Recv()).TTL <= 0 {
			log.Fatal("a renewed lease has expired")
		}
	}
}

func prepareEvent(c client) func() {
	stream := must(pb.NewWatchClient(connect(c.nextEndpoint)).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: c.key}}
	check(stream.Send(&pb.WatchRequest{RequestUnion: create}))
	must(stream.Recv())
	return func() {
		// The event may arrive before the reply to the put.
		go func() { check(c.put()) }()
		if response := must(stream.Recv()); len(response.Events) != 1 {
			log.Fatalf("a watch sent %v instead of one event", response)
		}
	}
}

func prepareList(c client) func() {
	request := &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}
	if must(c.kv.Range(ctx, request)).Count == 0 {
		c.writeListedKeys()
	}
	return func() { c.read(request, listedKeys) }
}

func prepareLock(c client) func() {
	locks := v3lockpb.NewLockClient(c.connection)
	request := &v3lockpb.LockRequest{Name: []byte("lock"), Lease: c.grantLease(lockLeaseSeconds)}
	return func() {
		held := must(locks.Lock(ctx, request))
		must(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key}))
	}
}
