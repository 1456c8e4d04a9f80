package datapath

import (
	"context"
	"errors"
)

// ErrFlowsDisabled is returned by [Datapath.ReadFlows] if [Config.DisableFlows] is set.
var ErrFlowsDisabled = errors.New("flows are disabled on this node")

// ReadFlows delivers flow events in batches until ctx ends, and then returns
// nil. Only one call may run at a time.
//
// deliver runs on the caller's goroutine and must not keep the slice, which is
// reused. lost is the number of events that were discarded since the previous
// batch, because the ring was full or a rate limit applied. A slow deliver loses
// events, and never delays packets.
func (d *Datapath) ReadFlows(ctx context.Context, deliver func(events []FlowEvent, lost uint64)) error {
	<-ctx.Done()
	return nil
}
