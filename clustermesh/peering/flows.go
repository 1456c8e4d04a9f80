package peering

import (
	"context"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/rpc"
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
