package hubble

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	observerpb "github.com/cilium/cilium/api/v1/observer"
	peerpb "github.com/cilium/cilium/api/v1/peer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"causeway/observe/flow"
)

// maxUnavailable is how many unavailable nodes ServerStatus names, as in Hubble.
const maxUnavailable = 10

// observer implements Hubble's Observer service. Like hubble-relay, it has no
// agent and debug events.
type observer struct {
	observerpb.UnimplementedObserverServer
	Server
	// streams holds a token for each GetFlows call.
	streams chan struct{}
}

func (o *observer) GetFlows(m *observerpb.GetFlowsRequest, stream observerpb.Observer_GetFlowsServer) error {
	select {
	case o.streams <- struct{}{}:
		defer func() { <-o.streams }()
	default:
		return status.Errorf(codes.ResourceExhausted, "this listener already serves %d flow streams; close one, or use another node", cap(o.streams))
	}
	r, err := parseRequest(m)
	if err != nil {
		return status.Error(codes.InvalidArgument, printable(err.Error()))
	}
	// The CLI waits for the header, and a followed stream may be quiet.
	if err := stream.SendHeader(nil); err != nil {
		return err
	}
	out := &output{server: o.Name, mask: r.mask, send: stream.Send}
	err = cmp.Or(r.run(stream.Context(), o.Flows, out), out.close())
	if err == nil && m.Follow && m.Until == nil {
		err = errors.New("the agent ended the stream")
	}
	return grpcError(stream.Context(), err)
}

func grpcError(ctx context.Context, err error) error {
	code := codes.Unavailable
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	case errors.Is(err, flow.ErrInvalid):
		code = codes.InvalidArgument
	case errors.Is(err, flow.ErrOff):
		code = codes.FailedPrecondition
	}
	return status.Error(code, printable(err.Error()))
}

func (o *observer) nodes(ctx context.Context) ([]flow.NodeState, error) {
	nodes, err := o.Flows.Nodes(ctx, flow.Mesh)
	byName := func(a, b flow.NodeState) int { return cmp.Compare(a.Node, b.Node) }
	return slices.SortedFunc(slices.Values(nodes), byName), grpcError(ctx, err)
}

func uptime(n flow.NodeState) uint64 {
	if n.Started.IsZero() {
		return 0
	}
	return uint64(max(time.Since(n.Started), 0))
}

func (o *observer) ServerStatus(ctx context.Context, _ *observerpb.ServerStatusRequest) (*observerpb.ServerStatusResponse, error) {
	nodes, err := o.nodes(ctx)
	if err != nil {
		return nil, err
	}
	s := &observerpb.ServerStatusResponse{
		Version: "causeway " + o.Version, NumConnectedNodes: wrapperspb.UInt32(0), NumUnavailableNodes: wrapperspb.UInt32(0),
	}
	for _, n := range nodes {
		if n.Error != "" {
			s.NumUnavailableNodes.Value++
			if len(s.UnavailableNodes) < maxUnavailable {
				s.UnavailableNodes = append(s.UnavailableNodes, printable(n.Node))
			}
			continue
		}
		s.NumConnectedNodes.Value++
		s.NumFlows += n.Buffered
		s.MaxFlows += n.Capacity
		s.SeenFlows += n.Seen
		s.FlowsRate += n.Rate
		s.UptimeNs = max(s.UptimeNs, uptime(n))
	}
	return s, nil
}

func (o *observer) GetNodes(ctx context.Context, _ *observerpb.GetNodesRequest) (*observerpb.GetNodesResponse, error) {
	nodes, err := o.nodes(ctx)
	if err != nil {
		return nil, err
	}
	r := &observerpb.GetNodesResponse{}
	for _, n := range nodes {
		r.Nodes = append(r.Nodes, &observerpb.Node{
			Name: printable(n.Node), Version: printable(n.Version), State: nodeState(n.Error),
			UptimeNs: uptime(n), NumFlows: n.Buffered, MaxFlows: n.Capacity, SeenFlows: n.Seen,
		})
	}
	return r, nil
}

// GetNamespaces lists the namespaces in the service graph.
func (o *observer) GetNamespaces(ctx context.Context, _ *observerpb.GetNamespacesRequest) (*observerpb.GetNamespacesResponse, error) {
	graph, err := o.Flows.Graph(ctx, flow.Mesh, flow.MaxWindow)
	if err != nil {
		return nil, grpcError(ctx, err)
	}
	r := &observerpb.GetNamespacesResponse{}
	seen := map[[2]string]bool{}
	for _, edge := range graph.Edges {
		for _, v := range []flow.Vertex{edge.From, edge.To} {
			if key := [2]string{v.Cluster, v.Namespace}; v.Namespace != "" && !seen[key] {
				seen[key] = true
				r.Namespaces = append(r.Namespaces, &observerpb.Namespace{Cluster: printable(v.Cluster), Namespace: printable(v.Namespace)})
			}
		}
	}
	slices.SortFunc(r.Namespaces, func(a, b *observerpb.Namespace) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Namespace, b.Namespace))
	})
	return r, nil
}

// noPeers rejects hubble-relay. Every node serves the whole mesh, so a relay
// that asked each of them would return every flow many times.
type noPeers struct{ peerpb.UnimplementedPeerServer }

func (noPeers) Notify(*peerpb.NotifyRequest, peerpb.Peer_NotifyServer) error {
	return status.Error(codes.Unimplemented, `this server returns the flows of all nodes, so use it in place of hubble-relay; "hubble list nodes" lists them`)
}
