package nodelink

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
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

var errFlowsNotServed = status.Error(codes.Unimplemented, "flows are not served")

// FlowServer handles flow requests. Its errors are gRPC statuses.
type FlowServer struct {
	Auth *Authenticator
	// Answer passes each item of a response to send. peer is empty for one of
	// this cluster's agents. If Answer is nil, flows are not served.
	Answer func(ctx context.Context, peer string, request []byte, send func(item []byte) error) error
}

// Reject handles a request on the front server. It returns the reason that the
// node server did not admit the connection.
func (f FlowServer) Reject(ctx context.Context) error {
	if f.Answer == nil {
		return errFlowsNotServed
	}
	if _, err := f.Auth.identify(TLSState(ctx)); err != nil {
		return err
	}
	return status.Errorf(codes.ResourceExhausted,
		"too many nodes are reading its flows; try again, or read from fewer nodes")
}

// Serve handles a request on the node server, and passes each batch to send.
func (f FlowServer) Serve(ctx context.Context, request []byte, send func(batch [][]byte) error) error {
	if f.Answer == nil {
		return errFlowsNotServed
	}
	caller := CallerOf(ctx)
	if err := f.Auth.Authorize(caller); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	items := make(chan []byte, 32)
	var failure error
	go func() {
		defer close(items)
		failure = f.Answer(ctx, caller.Peer, request, func(item []byte) error {
			select {
			case items <- item:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	if err := sendBatches(send, items); err != nil {
		cancel()
		for range items { // waits for Answer
		}
		return err
	}
	if failure != nil {
		return status.Errorf(codes.Aborted, "%s", failure)
	}
	return nil
}

// sendBatches sends items as they arrive until the channel is closed. Its first
// batch is empty, so that the client can distinguish a slow query from a dead
// node.
func sendBatches(send func([][]byte) error, items <-chan []byte) error {
	idle := time.NewTimer(flowHeartbeat)
	defer idle.Stop()
	for batch := [][]byte(nil); ; {
		if err := send(batch); err != nil {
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
