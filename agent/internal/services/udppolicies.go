package services

import (
	"slices"
	"sync/atomic"

	"causeway/internal/wait"
	"causeway/policy"
)

// udpPolicies holds the network policies that select gateways, for their UDP listeners.
type udpPolicies struct {
	// current is nil until they are known.
	current atomic.Pointer[[]*policy.Policy]
	changed chan struct{}
}

func newUDPPolicies() *udpPolicies {
	p := &udpPolicies{changed: make(chan struct{}, 1)}
	p.current.Store(new([]*policy.Policy))
	return p
}

// AwaitPolicies derives no UDP listener until SetPolicies is called, so that a restart
// neither opens nor closes one. Call it before Run.
func (b *Deriver) AwaitPolicies() { b.udp.policies.current.Store(nil) }

// SetPolicies takes the node's network policies. It never blocks.
func (b *Deriver) SetPolicies(all []*policy.Policy) {
	selected := slices.DeleteFunc(slices.Clone(all), func(p *policy.Policy) bool { return !p.SelectsGateways() })
	if old := b.udp.policies.current.Swap(&selected); old == nil || !slices.Equal(*old, selected) {
		wait.Notify(b.udp.policies.changed)
	}
}
