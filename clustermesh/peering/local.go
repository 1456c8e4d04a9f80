package peering

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/internal/nodelink"
	"causeway/identity"
	"causeway/tunnel/transit"
)

// The methods of the service Local. A request is one JSON value, and a response
// is any number of them.
//
// Calls that are not about peers use the node API (identity/nodeapi).
const (
	// A CA holder calls these on an agent.
	methodDescribe    = "describe"     // null → Description
	methodNetworks    = "networks"     // networksCall or null → []Network…
	methodKnown       = "known"        // peer → endpoints
	methodVerify      = "verify"       // verifyCall → Check…
	methodReport      = "report"       // peer → nodeReport
	methodPolicy      = "policy"       // policyCall → answer
	methodForgotten   = "forgotten"    // peer
	methodAdopt       = "adopt"        // keys → gossip.Ring
	methodRingApplied = "ring-applied" // keys
	methodMembers     = "members"      // null → name of a live node…

	// Any node may call this one too.
	methodIntents = "intents" // whether to ask the other nodes too → storedIntent…

	// An agent calls these on a CA holder, which trusts only the peer itself.
	methodCheck    = "check"    // peer
	methodRelocate = "relocate" // peer
	methodSettle   = "settle"   // peer
	methodAttached = "attached" // []netip.Prefix
	methodRenew    = "renew"    // peer
	methodRestore  = "restore"  // restoreCall → whether its intent is accepted
	methodSign     = "sign"     // signCall → certificate

	// A node may write the gossip keys in etcd, so these give it no more power.
	methodChangeKeys = "change-keys" // gossip.KeyChange
	methodRepairKeys = "repair-keys" // peer
)

// Description is the data that a CA holder gets from an agent.
type Description struct {
	Mesh           string               `json:"mesh"`
	Cluster        identity.ClusterInfo `json:"cluster"`
	Aliases        []netip.Prefix       `json:"aliases"`
	Requires       []string             `json:"requires"`
	StoreEndpoints []string             `json:"storeEndpoints"`
	Endpoints      []string             `json:"endpoints"`
	Ring           gossip.Ring          `json:"ring"`
	Exposure       Exposure             `json:"exposure"`
	TransitProxy   *transit.Proxy       `json:"transitProxy,omitempty"`

	// NodeConfig.Describe sets only the following.

	// Assigned is true if the cluster ID is not configured, and so may change.
	Assigned bool `json:"assigned"`
	// Problems are those of the agent's connection to the local etcd.
	Problems []string `json:"problems"`
}

type verifyCall struct {
	Peer Peer `json:"peer"`
	Wait bool `json:"wait"`
	// Timeout lets the agent report a failure before the call expires.
	Timeout time.Duration `json:"timeout"`
}

type policyCall struct {
	Peer     string `json:"peer"`
	Question []byte `json:"question"`
}

// restoreCall has a node's copy of either a record or an intent.
type restoreCall struct {
	Peer
	Intent *storedIntent `json:"intent,omitempty"`
}

type signCall struct {
	Request []byte   `json:"request"`
	Hosts   []string `json:"hosts"`
}

// localMethod handles one request. It may call send concurrently.
type localMethod func(ctx context.Context, request []byte, send func(any)) error

func method[T any](handle func(ctx context.Context, request T, send func(any)) error) localMethod {
	return func(ctx context.Context, text []byte, send func(any)) error {
		var request T
		if json.Unmarshal(text, &request) != nil { // its errors may quote a key
			return errors.New("the request is invalid")
		}
		return handle(ctx, request, send)
	}
}

// localServer serves Local to the callers that admit accepts.
type localServer struct {
	UnimplementedLocalServer
	auth    *nodelink.Authenticator
	admit   func(c nodelink.Caller, method string) error
	methods map[string]localMethod
}

func (l localServer) Call(req *LocalRequest, stream grpc.ServerStreamingServer[LocalResponse]) error {
	caller := nodelink.CallerOf(stream.Context())
	if err := l.auth.Authorize(caller); err != nil {
		return asRefusal(err)
	}
	if err := l.admit(caller, req.GetMethod()); err != nil {
		return err
	}
	handle := l.methods[req.GetMethod()]
	if handle == nil {
		return reject(codes.Unimplemented, Refusal_UNKNOWN,
			"unknown method %.40q: run the same release on all nodes", req.GetMethod())
	}
	var sending sync.Mutex
	err := handle(stream.Context(), req.GetJson(), func(item any) {
		sending.Lock()
		defer sending.Unlock()
		_ = stream.Send(&LocalResponse{Json: encode(item)}) // if the client is gone, ctx is canceled
	})
	if err != nil {
		return status.Error(codes.Aborted, err.Error())
	}
	return nil
}

// maxLocalResponse bounds the memory that a node can make a CA holder use.
const maxLocalResponse = 16 << 20

// callLocal makes one call. receive gets each value of the response, and may be nil.
func callLocal(ctx context.Context, l *nodelink.Conn, method string, request any, receive func([]byte) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := NewLocalClient(l.GRPC).Call(ctx, &LocalRequest{Method: method, Json: encode(request)})
	for size := 0; err == nil; {
		var item *LocalResponse
		item, err = stream.Recv()
		if err != nil || receive == nil {
			continue
		}
		size += len(item.GetJson())
		if size > maxLocalResponse || receive(item.GetJson()) != nil {
			return fmt.Errorf("%s sent an invalid response to %q", l.TLS.RemoteAddr(), method)
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case status.Code(err) == codes.Aborted:
		return errors.New(nodelink.Sanitize(status.Convert(err).Message()))
	}
	return fmt.Errorf("call %q at %s: %s", method, l.TLS.RemoteAddr(), nodelink.Sanitize(status.Convert(err).Message()))
}

// into decodes a response into v.
func into(v any) func([]byte) error {
	return func(text []byte) error { return json.Unmarshal(text, v) }
}

// each passes every value of a response to use.
func each[T any](use func(T)) func([]byte) error {
	return func(text []byte) error {
		var v T
		err := json.Unmarshal(text, &v)
		if err == nil {
			use(v)
		}
		return err
	}
}

// networksPerMessage keeps a message under nodelink.MaxMessage.
const networksPerMessage = 500

// agentMethods answers a CA holder from this agent's Config.
func agentMethods(local *localCluster, auth *nodelink.Authenticator, client *peerClient, d *Decisions) localServer {
	admit := func(c nodelink.Caller, method string) error {
		if !c.HasCAKey && (c.Node == "" || method != methodIntents) {
			return reject(codes.PermissionDenied, Refusal_UNKNOWN, "the request is only for the cluster's CA holder")
		}
		return nil
	}
	return localServer{auth: auth, admit: admit, methods: map[string]localMethod{
		methodDescribe: method(func(ctx context.Context, _ any, send func(any)) (err error) {
			d := local.Node.Describe(ctx)
			d.Mesh, d.Cluster, d.Aliases, d.Requires = local.Mesh, local.Cluster(), sentPool(local.Aliases), local.Requires
			d.Endpoints, d.Ring = local.ownEndpoints(), local.Ring()
			d.Exposure, d.TransitProxy = local.ownExposure(ctx), local.transitProxy()
			if d.StoreEndpoints, err = local.ownStoreEndpoints(ctx); err == nil {
				send(d)
			}
			return err
		}),
		methodNetworks: method(local.serveNetworks),
		methodKnown: method(func(_ context.Context, peer string, send func(any)) error {
			send(client.endpointsOf(Peer{Cluster: identity.ClusterInfo{Name: peer}}))
			return nil
		}),
		methodVerify: method(func(ctx context.Context, c verifyCall, send func(any)) error {
			ctx, cancel := context.WithTimeout(ctx, c.Timeout)
			defer cancel()
			return local.Verify(ctx, c.Peer, c.Wait, func(check Check) { send(check) })
		}),
		methodReport: method(func(_ context.Context, peer string, send func(any)) error {
			send(nodeReport{Report: local.Report(peer), Applied: new(local.Applied(peer))})
			return nil
		}),
		methodIntents: method(d.serveIntents),
		methodMembers: method(func(_ context.Context, _ any, send func(any)) error {
			m := local.members()
			for _, node := range m.Live {
				send(node.Name)
			}
			for _, name := range m.Unregistered {
				send(name)
			}
			return nil
		}),
		methodPolicy: method(func(ctx context.Context, c policyCall, send func(any)) error {
			answer, err := local.AnswerPolicy(ctx, c.Peer, c.Question)
			send(answer)
			return err
		}),
		methodForgotten: method(func(ctx context.Context, peer string, _ func(any)) error {
			return local.Forgotten(ctx, peer)
		}),
		methodAdopt: method(func(ctx context.Context, keys [][]byte, send func(any)) error {
			err := local.Adopt(ctx, keys)
			send(local.Ring())
			return err
		}),
		methodRingApplied: method(func(ctx context.Context, keys [][]byte, _ func(any)) error {
			return local.Node.RingApplied(ctx, keys)
		}),
	}}
}
