package l7

import (
	"net/netip"
	"slices"
	"sync/atomic"

	"causeway/identity"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
)

// LocalPods is the datapath's list of the node's pods, which is ahead of the feed.
type LocalPods interface {
	MayHave(netip.Addr) bool
	// Remote returns the identity of a client on another node, and the address that
	// servers see for it.
	Remote(a netip.Addr, ownCluster uint8) (who identity.Number, seen netip.Addr, ok bool)
	// Behind returns the pod that has opened a connection from its node's address.
	Behind(client, proxy netip.AddrPort) (pod identity.Number, ok bool)
	Close() error
}

// newPods tells a pod that the feed has not reported yet from an external client,
// which must not wait for that.
type newPods struct {
	kernel atomic.Pointer[LocalPods]
}

// open is called with each update, while the proxy is still root. Without the
// list, the node's pod CIDRs have to do.
func (n *newPods) open(open func(dir string) (LocalPods, error), self state.Self) {
	if open == nil || self.Maps == "" || n.kernel.Load() != nil {
		return
	}
	if pods, err := open(self.Maps); err == nil {
		n.kernel.Store(&pods)
	}
}

func (n *newPods) mayHave(self state.Self, a netip.Addr) bool {
	if pods := n.kernel.Load(); pods != nil && !(*pods).MayHave(a) {
		return false
	}
	return slices.ContainsFunc(self.Pods, func(pods netip.Prefix) bool { return pods.Contains(a) })
}

// identifyRemote gives an external client from another node of the mesh its identity, so that
// the backends' rules for it apply. A peer's pod gets its node's IP, as at any node port. One that has
// come outside the tunnel has that already, and only deny rules apply to it.
func (n *newPods) identifyRemote(self state.Self, client *exchange.Client) {
	pods := n.kernel.Load()
	if pods == nil || self.ClusterID == 0 {
		return
	}

	if pod, ok := (*pods).Behind(client.Address, client.Frontend); ok {
		client.Pod.Identity = uint32(pod) | identity.Masqueraded | identity.Claimed
		return
	}

	if who, seen, ok := (*pods).Remote(client.Address.Addr(), self.ClusterID); ok {
		client.Pod.Identity = uint32(who) | identity.Masqueraded
		client.Address = netip.AddrPortFrom(seen, client.Address.Port())
	}
}

func (n *newPods) close() {
	if pods := n.kernel.Load(); pods != nil {
		_ = (*pods).Close() // It was only read.
	}
}
