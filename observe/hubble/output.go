package hubble

import (
	"maps"
	"slices"
	"sync"
	"time"

	flowpb "github.com/cilium/cilium/api/v1/flow"
	observerpb "github.com/cilium/cilium/api/v1/observer"
	relaypb "github.com/cilium/cilium/api/v1/relay"
	"google.golang.org/protobuf/types/known/timestamppb"

	"causeway/observe/flow"
)

// lossInterval is the time over which the losses of a stream are added up after
// one was reported.
const lossInterval = time.Second

var lossSources = map[string]flowpb.LostEventSource{
	flow.InKernel: flowpb.LostEventSource_PERF_EVENT_RING_BUFFER,
	flow.InProxy:  flowpb.LostEventSource_OBSERVER_EVENTS_QUEUE,
	"validation":  flowpb.LostEventSource_OBSERVER_EVENTS_QUEUE, // of a peer's records
	flow.InReader: flowpb.LostEventSource_HUBBLE_RING_BUFFER,
}

// output writes the responses of one GetFlows stream.
type output struct {
	server string
	mask   mask

	// mu serializes send between the handler and the timer.
	mu   sync.Mutex
	send func(*observerpb.GetFlowsResponse) error
	// pending holds the losses that wait for the timer, which is nil when idle.
	pending []flow.Lost
	timer   *time.Timer
}

func (o *output) flow(e Event) error {
	r := e.Response()
	o.mask.apply(r.GetFlow().ProtoReflect())
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.send(r)
}

func (o *output) notice(item flow.Item) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if item.Lost != nil {
		return o.lose(*item.Lost)
	}
	byError := map[string][]string{}
	for _, n := range item.Nodes {
		byError[n.Error] = append(byError[n.Error], printable(n.Node))
	}
	for _, why := range slices.Sorted(maps.Keys(byError)) {
		event := &relaypb.NodeStatusEvent{StateChange: nodeState(why), NodeNames: byError[why], Message: printable(why)}
		err := o.send(&observerpb.GetFlowsResponse{
			Time: timestamppb.Now(), NodeName: o.server, ResponseTypes: &observerpb.GetFlowsResponse_NodeStatus{NodeStatus: event},
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func nodeState(failure string) relaypb.NodeState {
	if failure != "" {
		return relaypb.NodeState_NODE_UNAVAILABLE
	}
	return relaypb.NodeState_NODE_CONNECTED
}

func (o *output) lose(lost flow.Lost) error {
	if i := slices.IndexFunc(o.pending, func(p flow.Lost) bool { return p.Node == lost.Node && p.Where == lost.Where }); i >= 0 {
		o.pending[i].Count += lost.Count
	} else {
		o.pending = append(o.pending, lost)
	}
	if o.timer != nil {
		return nil
	}
	o.timer = time.AfterFunc(lossInterval, o.tick)
	return o.flush()
}

func (o *output) tick() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.pending) == 0 {
		o.timer = nil
		return
	}
	_ = o.flush() // a broken stream also fails in the handler
	o.timer.Reset(lossInterval)
}

func (o *output) flush() error {
	pending := o.pending
	o.pending = nil
	for _, lost := range pending {
		event := &flowpb.LostEvent{Source: lossSources[lost.Where], NumEventsLost: lost.Count}
		err := o.send(&observerpb.GetFlowsResponse{
			Time: timestamppb.Now(), NodeName: printable(lost.Node), ResponseTypes: &observerpb.GetFlowsResponse_LostEvents{LostEvents: event},
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// close sends the pending losses. Nothing is sent after it returns.
func (o *output) close() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.timer != nil {
		o.timer.Stop()
	}
	return o.flush()
}
