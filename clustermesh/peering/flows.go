package peering

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
)

// This file adapts nodelink's flow streams to the gRPC service Flows.

// MaxFlowItem is the limit of one item of a flow response, in bytes.
const MaxFlowItem = nodelink.MaxFlowItem

// flowServer serves flows on admitted connections.
type flowServer struct {
	rpc.UnimplementedFlowsServer
	flows nodelink.FlowServer
}

func (f flowServer) Read(req *rpc.FlowRequest, stream grpc.ServerStreamingServer[rpc.FlowBatch]) error {
	return rpc.AsRefusal(f.flows.Serve(stream.Context(), req.GetJson(), func(batch [][]byte) error {
		return stream.Send(&rpc.FlowBatch{Items: batch})
	}))
}

// flowRejecter reports to a client why its connection was not admitted.
type flowRejecter struct {
	rpc.UnimplementedFlowsServer
	flows nodelink.FlowServer
}

func (r flowRejecter) Read(_ *rpc.FlowRequest, stream grpc.ServerStreamingServer[rpc.FlowBatch]) error {
	return rpc.AsRefusal(r.flows.Reject(stream.Context()))
}

// openFlows is [nodelink.FlowClient.Open].
func openFlows(ctx context.Context, conn *grpc.ClientConn, request []byte) (func() ([][]byte, error), error) {
	stream, err := rpc.NewFlowsClient(conn).Read(ctx, &rpc.FlowRequest{Json: request})
	if err != nil {
		return nil, err
	}
	return func() ([][]byte, error) {
		batch, err := stream.Recv()
		return batch.GetItems(), err
	}, nil
}

// dialFlows connects to the node server of one of a peer's agents.
func (c *peerClient) dialFlows(ctx context.Context, p records.Peer, options ...grpc.DialOption) (*nodelink.Conn, error) {
	pin, err := pinOf(p)
	if err != nil {
		return nil, err
	}
	if end := pin.Cert.Leaf.NotAfter; c.Now().After(end) {
		return nil, fmt.Errorf("this cluster's certificate for it expired at %s: reconnect with a new token",
			records.FormatTime(end))
	}
	l, err := c.reachNodeOf(ctx, p, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", nodelink.ErrNoReply, nodelink.Sanitize(err.Error()))
	}
	return l.Conn, nil
}
