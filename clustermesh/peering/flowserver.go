package peering

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

const (
	// MaxFlowItem is the limit of one item of a flow response, in bytes.
	MaxFlowItem = 32 << 10
	// flowBatchSize is the size at which a batch takes no further item.
	flowBatchSize = 16 << 10
	flowHeartbeat = time.Second
	// flowBuffer is small because an agent may have a connection to every node.
	flowBuffer = 4 << 10
)

func flowsNotServed() error {
	return refuse(codes.Unimplemented, Refusal_UNKNOWN, "flows are not served")
}

// flowRejecter reports to a client why its connection was not admitted.
type flowRejecter struct {
	UnimplementedFlowsServer
	*Service
}

func (r flowRejecter) Read(_ *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	if r.AnswerFlows == nil {
		return flowsNotServed()
	}
	if _, err := r.identify(tlsStateOf(stream.Context())); err != nil {
		return err
	}
	return refuse(codes.ResourceExhausted, Refusal_UNKNOWN,
		"too many nodes are reading its flows; try again, or read from fewer nodes")
}

// flowServer serves flows on admitted connections.
type flowServer struct {
	UnimplementedFlowsServer
	*Service
}

// Read passes a request to Config.AnswerFlows.
func (f flowServer) Read(req *FlowRequest, stream grpc.ServerStreamingServer[FlowBatch]) error {
	if f.AnswerFlows == nil {
		return flowsNotServed()
	}
	caller := nodeCallerOf(stream.Context())
	if err := f.authorize(caller); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	items := make(chan []byte, 32)
	var failure error
	go func() {
		defer close(items)
		failure = f.AnswerFlows(ctx, caller.peer, req.GetJson(), func(item []byte) error {
			select {
			case items <- item:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	if err := sendBatches(stream, items); err != nil {
		cancel()
		for range items { // waits for AnswerFlows
		}
		return err
	}
	if failure != nil {
		return refuse(codes.Aborted, Refusal_UNKNOWN, "%s", failure)
	}
	return nil
}

// sendBatches sends items as they arrive until the channel is closed. Its first
// batch is empty, so that the client can distinguish a slow query from a dead
// node.
func sendBatches(stream grpc.ServerStreamingServer[FlowBatch], items <-chan []byte) error {
	idle := time.NewTimer(flowHeartbeat)
	defer idle.Stop()
	for batch := [][]byte(nil); ; {
		if err := stream.Send(&FlowBatch{Items: batch}); err != nil {
			return err
		}
		batch = nil
		idle.Reset(flowHeartbeat)
		select {
		case item, open := <-items:
			if !open {
				return nil
			}
			batch = append(batch, item)
			for size := len(item); size < flowBatchSize && len(items) > 0; size += len(item) {
				item = <-items
				batch = append(batch, item)
			}
		case <-idle.C:
		}
	}
}
