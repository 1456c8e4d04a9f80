package datapath

import (
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// LocalPods tells which addresses are this node's pods', without an agent. A pod is
// known to it before it can send. It is safe for concurrent use.
type LocalPods struct {
	m *ebpf.Map
	t table[bpfEndpointKey, bpfEndpoint]
}

// OpenLocalPods opens the endpoint map that an agent has pinned.
func OpenLocalPods(pinDir string) (*LocalPods, error) {
	m, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, bpfMapEndpoints), &ebpf.LoadPinOptions{ReadOnly: true})
	if err != nil {
		return nil, fmt.Errorf("opening map %s in %s: %w", bpfMapEndpoints, pinDir, err)
	}
	return &LocalPods{m: m, t: table[bpfEndpointKey, bpfEndpoint]{m: m}}, nil
}

// MayHave reports whether a pod has the address, or the lookup has failed.
func (p *LocalPods) MayHave(a netip.Addr) bool {
	_, ok, err := p.t.get(bpfEndpointKey{Address: toIP(a), Cluster: addressSpace})
	return ok || err != nil
}

// Close releases the file descriptor. The map stays pinned.
func (p *LocalPods) Close() error { return p.m.Close() }
