package etcd

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
)

const cheapHashes = "--bcrypt-cost=4"

// routed is a request with its path below /v3/.
type routed struct {
	path    string
	request proto.Message
}

// object is a response or an error in JSON.
type object = map[string]any

func (s *server) post(ctx context.Context, path string, body []byte, token string) *http.Response {
	request := must(http.NewRequestWithContext(ctx, "POST", s.url+"/v3/"+path, bytes.NewReader(body)))
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	return must(s.http.Do(request))
}

func parsed(text []byte) (fields object) {
	if err := json.Unmarshal(text, &fields); err != nil {
		panic(fmt.Sprintf("%v: %s", err, text))
	}
	return fields
}

func (s *server) callInJSON(ctx context.Context, r routed, format protojson.MarshalOptions, token string) object {
	response := s.post(ctx, r.path, must(format.Marshal(r.request)), token)
	defer response.Body.Close()
	fields := parsed(must(io.ReadAll(response.Body)))
	fields["status"] = response.StatusCode
	return fields
}

// methodOf returns the first method that takes such a request.
func methodOf(request proto.Message) protoreflect.MethodDescriptor {
	input := request.ProtoReflect().Descriptor()
	services := input.ParentFile().Services()
	for i := range services.Len() {
		for j := range services.Get(i).Methods().Len() {
			if method := services.Get(i).Methods().Get(j); method.Input() == input {
				return method
			}
		}
	}
	panic(input.FullName())
}

func withToken(ctx context.Context, token string) context.Context {
	if token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "token", token)
}

func (s *server) callInGRPC(ctx context.Context, request proto.Message, token string) object {
	method := methodOf(request)
	var response proto.Message = dynamicpb.NewMessage(method.Output())
	path := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
	if err := s.conn.Invoke(withToken(ctx, token), path, request, response); err != nil {
		response = status.Convert(err).Proto()
	}
	return parsed(must(protojson.MarshalOptions{UseProtoNames: true}.Marshal(response)))
}

// canonical removes what identifies a server or a login, and the fields of an error that only older clients read.
func canonical(value any) string {
	switch value := value.(type) {
	case object:
		for _, name := range []string{"cluster_id", "member_id", "raft_term", "token"} {
			delete(value, name)
		}
		if value["code"] != nil {
			for _, name := range []string{"error", "grpc_code", "http_code", "http_status"} {
				delete(value, name)
			}
		}
		for _, inner := range value {
			canonical(inner)
		}
	case []any:
		for _, inner := range value {
			canonical(inner)
		}
	}
	return string(must(json.Marshal(value)))
}

// loginComparison sends each request as some user to a real etcd and to one of two gateways, in gRPC or in JSON.
type loginComparison struct {
	generator
	t        *testing.T
	ctx      context.Context
	etcd     *server
	gateways []*server
	// tokens has the token of etcd and that of the gateways.
	tokens map[string][2]string
	// etcd ends only one token of a user with the password, so nobody gets a second valid one.
	hasValidToken map[string]bool
	outcomes      map[string]int
}

func newLoginComparison(t *testing.T) *loginComparison {
	c := &loginComparison{t: t, ctx: begin(t), tokens: map[string][2]string{}, hasValidToken: map[string]bool{}, outcomes: map[string]int{}}
	c.generator = generator{Rand: rand.New(rand.NewPCG(*seed, 0)), revision: 1, avoidsEmptyRanges: true}
	c.etcd = newMember(t).start(etcdBin, cheapHashes, "--unsafe-no-fsync")
	prefix := newPrefix(t)
	for range 2 {
		c.gateways = append(c.gateways, sharedCluster().startGateway(t, prefix, cheapHashes))
	}
	return c
}

func (c *loginComparison) ask(user string, r routed) {
	c.t.Helper()
	isJSON := c.percent(50)
	format := protojson.MarshalOptions{UseProtoNames: c.percent(50), UseEnumNumbers: c.percent(50), EmitDefaultValues: c.percent(20)}
	var answers [2]object
	var tokens [2]string
	for i, s := range []*server{c.etcd, pick(c.Rand, c.gateways...)} {
		if isJSON {
			answers[i] = s.callInJSON(c.ctx, r, format, c.tokens[user][i])
		} else {
			answers[i] = s.callInGRPC(c.ctx, r.request, c.tokens[user][i])
		}
		tokens[i], _ = answers[i]["token"].(string)
	}
	if want, got := canonical(answers[0]), canonical(answers[1]); got != want {
		c.t.Fatalf("as %q, in JSON: %v: %.600s\ngateway: %.900s\netcd:    %.900s", user, isJSON, shown{r.request}, got, want)
	}
	if message, hasFailed := answers[0]["message"].(string); hasFailed {
		c.outcomes[message]++
		return
	}
	c.outcomes[r.path]++
	if user != "root" {
		c.outcomes["restricted "+r.path]++
	}
	c.revision = must(strconv.ParseInt(answers[0]["header"].(object)["revision"].(string), 10, 64))
	switch request := r.request.(type) {
	case *pb.AuthenticateRequest:
		c.tokens[request.Name], c.hasValidToken[request.Name] = tokens, true
	case *pb.AuthUserDeleteRequest:
		delete(c.hasValidToken, request.Name)
	case *pb.AuthUserChangePasswordRequest:
		delete(c.hasValidToken, request.Name)
	}
}

// The valid ranges begin with different keys, because otherwise etcd may list one of them twice.
func (g *generator) permission() *authpb.Permission {
	bounds := pick(g.Rand, [2]string{"a", ""}, [2]string{"/", "a/2"}, [2]string{"a/", "b"}, [2]string{"b", "\x00"},
		[2]string{"\x00", "\x00"}, [2]string{"b", "a"})
	return &authpb.Permission{PermType: authpb.Permission_Type(g.IntN(3)), Key: []byte(bounds[0]), RangeEnd: []byte(bounds[1])}
}

func (g *generator) accountRequest() routed {
	user := pick(g.Rand, "app", "app", "jobs", "jobs", "")
	role := pick(g.Rand, "near", "near", "far", "far", "")
	permission := g.permission()
	if g.percent(20) {
		return pick(g.Rand,
			routed{"auth/user/delete", &pb.AuthUserDeleteRequest{Name: pick(g.Rand, user, "root")}},
			routed{"auth/user/changepw", &pb.AuthUserChangePasswordRequest{Name: user, Password: "right"}},
			routed{"auth/user/revoke", &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}},
			routed{"auth/role/delete", &pb.AuthRoleDeleteRequest{Role: pick(g.Rand, role, "root")}},
			routed{"auth/user/list", &pb.AuthUserListRequest{}},
			routed{"auth/role/list", &pb.AuthRoleListRequest{}},
			routed{"auth/status", &pb.AuthStatusRequest{}},
		)
	}
	return pick(g.Rand,
		routed{"auth/user/add", &pb.AuthUserAddRequest{Name: user, Password: "right"}},
		routed{"auth/user/grant", &pb.AuthUserGrantRoleRequest{User: user, Role: role}},
		routed{"auth/user/get", &pb.AuthUserGetRequest{Name: pick(g.Rand, "app", "jobs", "root")}},
		routed{"auth/role/add", &pb.AuthRoleAddRequest{Name: role}},
		routed{"auth/role/grant", &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: permission}},
		routed{"auth/role/revoke", &pb.AuthRoleRevokePermissionRequest{Role: role, Key: permission.Key, RangeEnd: permission.RangeEnd}},
		routed{"auth/role/get", &pb.AuthRoleGetRequest{Role: role}},
	)
}

func (g *generator) dataRequest() routed {
	// etcd needs no login for a transaction without any key, and a gateway does.
	txn := g.txnRequest(1)
	txn.Compare = append(txn.Compare, g.comparison())
	return pick(g.Rand,
		routed{"kv/put", g.putRequest()},
		routed{"kv/put", g.putRequest()},
		routed{"kv/range", g.rangeRequest()},
		routed{"kv/deleterange", g.deleteRequest()},
		routed{"kv/txn", txn},
		pick(g.Rand, routed{"lease/grant", g.grantRequest()}, routed{"kv/lease/revoke", &pb.LeaseRevokeRequest{ID: g.lease()}}),
	)
}

func TestUsersGetEtcdsAnswersInGRPCAndJSON(t *testing.T) {
	c := newLoginComparison(t)
	enable := routed{"auth/enable", &pb.AuthEnableRequest{}}
	logIn := routed{"auth/authenticate", &pb.AuthenticateRequest{Name: "root", Password: "right"}}
	for _, r := range []routed{
		logIn, enable, {"auth/user/add", &pb.AuthUserAddRequest{Name: "root", Password: "right"}},
		enable, {"auth/user/grant", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}}, enable, logIn,
	} {
		c.ask("root", r)
	}
	for range scaled(2500, 12000) {
		user := pick(c.Rand, "app", "jobs")
		switch kind := c.IntN(1000); {
		case kind < 300:
			c.ask(pick(c.Rand, "root", "root", "root", user), c.accountRequest())
		case kind < 340 && !c.hasValidToken[user]:
			// The gateways bound the wrong attempts, so these are few.
			if c.etcd.callInGRPC(c.ctx, &pb.AuthUserGetRequest{Name: user}, c.tokens["root"][0])["code"] == nil {
				c.ask("", routed{logIn.path, &pb.AuthenticateRequest{Name: user, Password: "right"}})
			}
		case kind == 999:
			c.ask("", routed{logIn.path, &pb.AuthenticateRequest{Name: pick(c.Rand, user, "nobody"), Password: "wrong"}})
		default:
			c.ask(pick(c.Rand, user, user, user, user, "root", ""), c.dataRequest())
		}
	}
	c.ask("root", routed{"auth/disable", &pb.AuthDisableRequest{}})
	c.ask("", routed{"kv/range", &pb.RangeRequest{Key: everything, RangeEnd: everything}})
	t.Log(c.outcomes)
	for _, outcome := range []string{
		"restricted kv/put", "restricted kv/range", "restricted kv/txn", "restricted kv/deleterange", "restricted kv/lease/revoke",
		"auth/role/revoke", "auth/user/changepw", "etcdserver: permission denied", "etcdserver: invalid auth token",
		"etcdserver: user name is empty", "etcdserver: role name not found",
	} {
		expect(t, "there is the outcome "+outcome, c.outcomes[outcome] > 0, true)
	}
}

func TestStreamsInJSONGetEtcdsAnswers(t *testing.T) {
	c := newLoginComparison(t)
	transcript := func(s *server) (lines string) {
		open := func(path, body string) func() {
			response := s.post(c.ctx, path, []byte(body), "")
			t.Cleanup(func() { response.Body.Close() })
			reader := bufio.NewReader(response.Body)
			return func() { lines += canonical(parsed(must(reader.ReadBytes('\n')))) + "\n" }
		}
		must(s.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 1000}))
		readEvent := open("watch", `{"create_request": {"key": "YQ==", "prevKv": true, "unknown": 1}}`)
		readEvent()
		s.put(c.ctx, "a", "1", 7)
		readEvent()
		readRenewal := open("lease/keepalive", `{"ID": 7} {"ID": "8"}`)
		readRenewal()
		readRenewal()
		must(s.LeaseRevoke(c.ctx, &pb.LeaseRevokeRequest{ID: 7}))
		readEvent()
		return lines
	}
	expect(t, "messages", transcript(c.gateways[0]), transcript(c.etcd))
}
