package peering

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
)

// This file adapts nodelink's flow streams to the gRPC service Flows.

// MaxFlowItem is the limit of one item of a flow response, in bytes.
const MaxFlowItem = nodelink.MaxFlowItem

// flowServer serves flows on admitted connections.
type flowServer struct {
	UnimplementedFlowsServer
	flows nodelink.FlowServer
}

func (f flowServer) Read(req *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	return asRefusal(f.flows.Serve(stream.Context(), req.GetJson(), func(batch [][]byte) error {
		return stream.Send(&FlowBatch{Items: batch})
	}))
}

// flowRejecter reports to a client why its connection was not admitted.
type flowRejecter struct {
	UnimplementedFlowsServer
	flows nodelink.FlowServer
}

func (r flowRejecter) Read(_ *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	return asRefusal(r.flows.Reject(stream.Context()))
}

// openFlows is [nodelink.FlowClient.Open].
func openFlows(ctx context.Context, conn *grpc.ClientConn, request []byte) (func() ([][]byte, error), error) {
	stream, err := NewFlowsClient(conn).Read(ctx, &FlowRequest{Json: request})
	if err != nil {
		return nil, err
	}
	return func() ([][]byte, error) {
		batch, err := stream.Recv()
		return batch.GetItems(), err
	}, nil
}

// dialFlows connects to the node server of one of a peer's agents.
func (c *peerClient) dialFlows(ctx context.Context, p Peer, options ...grpc.DialOption) (*nodelink.Conn, error) {
	pin, err := pinOf(p)
	if err != nil {
		return nil, err
	}
	if end := pin.Cert.Leaf.NotAfter; c.Now().After(end) {
		return nil, fmt.Errorf("this cluster's certificate for it expired at %s: reconnect with a new token",
			formatTime(end))
	}
	l, err := c.reachNodeOf(ctx, p, options...)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", nodelink.ErrNoReply, nodelink.Sanitize(err.Error()))
	}
	return l.Conn, nil
}
