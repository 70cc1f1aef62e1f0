// These tests send, through client-go's generated stubs, what the client sends only in rare states or after a long time.

package clients

import (
	"bytes"
	"errors"
	"net"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/pingcap/kvproto/pkg/coprocessor"
	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
)

type command = tikvpb.BatchCommandsRequest_Request

// See tests/support/behind-port.
var isBehindPort = os.Getenv("BIN_BEHIND_PORT") != ""

func backoffer() *tikv.Backoffer {
	return tikv.NewBackofferWithVars(ctx, 60_000, nil)
}

func addressOf(peer *metapb.Peer) string {
	return must(store.GetPDClient().GetStore(ctx, peer.StoreId)).Address
}

func dial(t *testing.T, peer *metapb.Peer) *grpc.ClientConn {
	connection := must(grpc.Dial(addressOf(peer), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30))))
	t.Cleanup(func() { check(connection.Close()) })
	return connection
}

// send repeats a request until the leader of the key's region answers it. It also returns that region and leader.
func send(key []byte, request *tikvrpc.Request) (any, *metapb.Region, kvrpcpb.Context) {
	for backoff := backoffer(); ; {
		region := must(store.GetRegionCache().LocateKey(backoff, key)).Region
		response := must(store.SendReq(backoff, request, region, time.Minute))
		if regionError := must(response.GetRegionError()); regionError != nil {
			check(backoff.Backoff(tikv.BoRegionMiss(), errors.New(regionError.String())))
			continue
		}
		return response.Resp, store.GetRegionCache().GetCachedRegionWithRLock(region).GetMeta(), request.Context
	}
}

// route returns the region of a key, and a context for its leader.
func route(key []byte) (*metapb.Region, kvrpcpb.Context) {
	_, region, sent := send(key, tikvrpc.NewRequest(tikvrpc.CmdGet, &kvrpcpb.GetRequest{Key: key, Version: now()}))
	return region, kvrpcpb.Context{RegionId: sent.RegionId, RegionEpoch: sent.RegionEpoch, Peer: sent.Peer}
}

// A leader can change at any time on a busy machine. retryAfter then starts the test of atLeader again.
func retryAfter(regionError *errorpb.Error) {
	if regionError.GetNotLeader() != nil || regionError.GetStaleCommand() != nil || regionError.GetServerIsBusy() != nil {
		panic(regionError)
	}
}

func atLeader(key []byte, test func(*metapb.Region, kvrpcpb.Context)) {
	attempt := func() (failure any) {
		defer func() {
			if failure = recover(); failure != nil {
				if _, isRegionError := failure.(*errorpb.Error); !isRegionError {
					panic(failure)
				}
			}
		}()
		test(route(key))
		return nil
	}
	for attempts, failure := 1, attempt(); failure != nil; attempts, failure = attempts+1, attempt() {
		require(attempts < 20, "the last of %d attempts fails with %v", attempts, failure)
	}
}

// exchange sends the commands in one message, and returns the responses in their order.
func exchange(stream tikvpb.Tikv_BatchCommandsClient, commands []*command) []*tikvpb.BatchCommandsResponse_Response {
	request := tikvpb.BatchCommandsRequest{Requests: commands}
	for id := range commands {
		request.RequestIds = append(request.RequestIds, uint64(id))
	}
	check(stream.Send(&request))
	responses := make([]*tikvpb.BatchCommandsResponse_Response, len(commands))
	for missing := len(commands); missing > 0; {
		message := must(stream.Recv())
		for i, id := range message.RequestIds {
			require(responses[id] == nil, "the request %d is answered twice", id)
			responses[id] = message.Responses[i]
			retryAfter(responses[id].GetRawGet().GetRegionError())
			retryAfter(responses[id].GetRawPut().GetRegionError())
			missing--
		}
	}
	return responses
}

func rawGetCommand(context *kvrpcpb.Context, key []byte) *command {
	return &command{Cmd: &tikvpb.BatchCommandsRequest_Request_RawGet{RawGet: &kvrpcpb.RawGetRequest{Context: context, Key: key}}}
}

// The client puts up to 128 requests into a message, whatever their size.
func TestWireFullMessagesAreAnswered(t *testing.T) {
	for _, rows := range [][]row{table("batch", 128, 10), table("batch", 33, 1<<20)} {
		atLeader(rows[0].key, func(_ *metapb.Region, context kvrpcpb.Context) {
			stream := must(tikvpb.NewTikvClient(dial(t, context.Peer)).BatchCommands(ctx))
			var puts, gets []*command
			for _, row := range rows {
				put := kvrpcpb.RawPutRequest{Context: &context, Key: row.key, Value: row.value}
				puts = append(puts, &command{Cmd: &tikvpb.BatchCommandsRequest_Request_RawPut{RawPut: &put}})
				gets = append(gets, rawGetCommand(&context, row.key))
			}
			for _, response := range exchange(stream, puts) {
				require(response.GetRawPut() != nil && response.GetRawPut().Size() == 0, "a put returns %v", response)
			}
			for i, response := range exchange(stream, gets) {
				require(bytes.Equal(response.GetRawGet().GetValue(), rows[i].value), "the row %d differs: %v", i, response.GetRawGet().GetRegionError())
			}
		})
	}
}

// If the stream ended, the requests of all the client's callers would fail.
func TestWireAnUnknownCommandDoesNotEndTheStream(t *testing.T) {
	atLeader(key("absent"), func(_ *metapb.Region, context kvrpcpb.Context) {
		stream := must(tikvpb.NewTikvClient(dial(t, context.Peer)).BatchCommands(ctx))
		known := rawGetCommand(&context, key("absent"))
		refused := &command{Cmd: &tikvpb.BatchCommandsRequest_Request_Coprocessor{Coprocessor: &coprocessor.Request{}}}
		for round := 0; round < 2; round++ {
			for i, response := range exchange(stream, []*command{known, refused, {}, known}) {
				require(response.GetRawGet().GetNotFound() == (i == 0 || i == 3), "the response %d is %v", i, response)
			}
		}
	})
}

// The client pings an idle connection every ten seconds. By default a gRPC server closes it after the third such ping.
func TestWirePingsKeepAConnectionOpen(t *testing.T) {
	_, context := route(key("absent"))
	connection := must(new(http2.Transport).NewClientConn(must(net.Dial("tcp", addressOf(context.Peer)))))
	defer connection.Close()
	for i := 0; i < 360; i++ {
		check(connection.Ping(ctx))
	}
	require(connection.CanTakeNewRequest(), "the store has ended the connection")
}

// After a failed request the client avoids a store until it reports that it serves.
func TestWireAStoreReportsThatItServes(t *testing.T) {
	_, context := route(key("absent"))
	status := must(health.NewHealthClient(dial(t, context.Peer)).Check(ctx, &health.HealthCheckRequest{})).Status
	require(status == health.HealthCheckResponse_SERVING, "the status is %v", status)
}

// The variant of a region error decides whether the client waits, changes the leader, or asks the scheduler.
func TestWireRegionErrorsLeadToTheRightRegion(t *testing.T) {
	inside, outside := key("errors/5"), key("errors0")
	must(store.SplitRegions(ctx, [][]byte{key("errors/1"), key("errors/9")}, false, nil))
	atLeader(inside, func(region *metapb.Region, right kvrpcpb.Context) {
		ask := func(peer *metapb.Peer, key []byte, change func(*kvrpcpb.Context)) *errorpb.Error {
			context, epoch, addressee := right, *right.RegionEpoch, *peer
			context.RegionEpoch, context.Peer = &epoch, &addressee
			change(&context)
			found := must(tikvpb.NewTikvClient(dial(t, peer)).RawGet(ctx, &kvrpcpb.RawGetRequest{Context: &context, Key: key})).RegionError
			if peer == right.Peer && addressee.Id == peer.Id && addressee.StoreId == peer.StoreId {
				retryAfter(found)
			}
			return found
		}
		unchanged := func(*kvrpcpb.Context) {}

		for _, peer := range region.Peers {
			// A new follower may not know the region or its leader yet.
			for backoff := backoffer(); peer.Id != right.Peer.Id; {
				found := ask(peer, inside, unchanged)
				if found.GetNotLeader().GetLeader().GetId() == right.Peer.Id {
					break
				}
				// This starts again if the leader has changed.
				ask(right.Peer, inside, unchanged)
				check(backoff.Backoff(tikv.BoRegionMiss(), errors.New("a follower answers "+found.String())))
			}
		}
		// With an older epoch the client takes the region from the error, with a newer one it waits.
		for _, version := range []uint64{right.RegionEpoch.Version - 1, right.RegionEpoch.Version + 1} {
			found := ask(right.Peer, inside, func(c *kvrpcpb.Context) { c.RegionEpoch.Version = version })
			named := false
			for _, current := range found.GetEpochNotMatch().GetCurrentRegions() {
				named = named || current.Id == region.Id && current.RegionEpoch.Version == right.RegionEpoch.Version
			}
			require(named, "the version %d: %v", version, found)
		}
		found := ask(right.Peer, inside, func(c *kvrpcpb.Context) { c.RegionId = 1 << 60 })
		require(found.GetRegionNotFound() != nil, "an unknown region: %v", found)
		found = ask(right.Peer, inside, func(c *kvrpcpb.Context) { c.Peer.StoreId += 1_000 })
		if !isBehindPort {
			require(found.GetStoreNotMatch() != nil, "another store: %v", found)
		} else {
			// After StoreNotMatch the client would close the connection that all stores share behind a forwarded port.
			require(found.GetNotLeader() != nil, "another store: %v", found)
		}
		found = ask(right.Peer, inside, func(c *kvrpcpb.Context) { c.Peer.Id += 1_000 })
		require(found != nil, "a request for another peer is served")
		found = ask(right.Peer, outside, unchanged)
		require(found.GetKeyNotInRegion() != nil, "a key of another region: %v", found)
	})
}

// The client's garbage collection ends a region at a response with fewer locks than the limit.
func TestWireAScanReturnsAllLocksUpToItsLimit(t *testing.T) {
	rows := table("lock", 10_300, 1)
	prewrite(rows)
	start, end := keysUnder("lock")
	for limit, expected := range map[uint32]int{1_024: 1_024, 100_000: len(rows)} {
		request := kvrpcpb.ScanLockRequest{MaxVersion: now(), StartKey: start, EndKey: end, Limit: limit}
		response, _, _ := send(start, tikvrpc.NewRequest(tikvrpc.CmdScanLock, &request))
		locks := response.(*kvrpcpb.ScanLockResponse).Locks
		require(len(locks) == expected, "%d locks with the limit %d", len(locks), limit)
		for i, lock := range locks {
			require(bytes.Equal(lock.Key, rows[i].key), "the lock %d is on %s", i, lock.Key)
		}
	}
}

// Version 2.0.7 reads the safe point from etcd, and refuses all reads after 100 seconds without an answer.
func TestWireSafePointsAreReadAndHeldBack(t *testing.T) {
	etcd := must(tikv.NewEtcdSafePointKV(endpoints, nil))
	defer etcd.Close()
	saved := func() uint64 {
		return must(strconv.ParseUint("0"+must(etcd.Get("/tidb/store/gcworker/saved_safe_point")), 10, 64))
	}
	if isBehindPort {
		// After 30 seconds, the client replaces its endpoints with those of etcd's list of members.
		time.Sleep(35 * time.Second)
	}
	scheduler, timestamp := store.GetPDClient(), now()
	require(saved() < timestamp, "the safe point %d would make every read fail", saved())

	for _, barrier := range []struct {
		service         string
		seconds         int64
		at, lowestLimit uint64
	}{
		{"backup", 600, timestamp, timestamp},
		{"later", 600, timestamp + 100, timestamp},
		{"backup", 0, timestamp, timestamp + 100},
	} {
		lowest := must(scheduler.UpdateServiceGCSafePoint(ctx, barrier.service, barrier.seconds, barrier.at))
		require(lowest <= barrier.lowestLimit, "the safe point is %d after %v", lowest, barrier)
	}
	require(must(scheduler.UpdateGCSafePoint(ctx, timestamp)) == timestamp, "the safe point does not advance")
	require(saved() <= timestamp, "a read at %d is allowed, but the saved safe point is %d", timestamp, saved())
}
