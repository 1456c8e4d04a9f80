package clitest

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/observe/flow"
)

// HostileName contains control characters that must not reach a terminal.
const HostileName = "x\x1b[2J\u202e\u009b"

// FakeObserver has buffered connections from shop/cart to ports 80 and 443. When
// followed, it adds one to port 81 and then calls End.
type FakeObserver struct {
	flow.Observer
	End func(context.Context) error
}

func (FakeObserver) Nodes(context.Context, flow.Scope) ([]flow.NodeState, error) {
	return []flow.NodeState{{Node: "east/e1"}}, nil
}

func (m FakeObserver) Observe(ctx context.Context, q flow.Query, yield func(flow.Item) error) error {
	matcher, err := q.Compile()
	connect := func(ip string, port uint16) {
		r := &flow.Record{
			Time: time.Date(2025, 6, 1, 11, 0, int(port%100), 0, time.UTC), Node: "east/e1", Kind: flow.KindConnection,
			Event: flow.Established, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP", Flags: 0x02,
			ReplyFlags: 0x12,
			Source: flow.End{Who: &flow.Who{Cluster: "east", Namespace: "shop", Pod: "cart-0",
				Labels: map[string]string{"app": "cart"}}},
			Destination: flow.End{
				IP: netip.MustParseAddr(ip), Port: port, Identity: identity.World, Who: &flow.Who{Workload: "world"},
			},
		}
		if matcher.Match(r) {
			err = errors.Join(err, yield(flow.Item{Record: r}))
		}
	}
	err = errors.Join(err, yield(flow.Item{Nodes: []flow.NodeState{{Node: "north/", Error: HostileName}}}))
	connect("10.96.0.1", 443)
	connect("192.0.2.1", 80)
	if !q.Follow {
		return err
	}
	connect("192.0.2.1", 81)
	return m.End(ctx)
}
