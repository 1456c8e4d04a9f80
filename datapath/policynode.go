package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"

	"causeway/identity"
)

// NodeLink is the IfIndex of the node's own Subject: the loopback interface.
const NodeLink = 1

// Network namespace IDs that belong to no pod; see bpf/lib/policy_rules.h.
const noNetns, ownNetns = -1, -2

func (p *Policies) hasNodePolicy() bool {
	_, is := p.subjects[NodeLink]
	return is
}

// updateNodeCalls installs the tail calls that evaluate the node's packets
// while it has a policy, and removes them otherwise.
func (p *Policies) updateNodeCalls() error {
	for slot, program := range map[bpfPolicyProgram]*ebpf.Program{
		bpfPolicyProgramPROGRAM_FROM_NODE: p.programs.FromNode,
		bpfPolicyProgramPROGRAM_TO_NODE:   p.programs.ToNode,
	} {
		var err error
		if p.hasNodePolicy() {
			err = p.calls.Put(uint32(slot), program)
		} else {
			err = p.calls.Delete(uint32(slot))
		}
		if err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("enable the policy programs for the node: %w", err)
		}
	}

	used := uint32(0)
	if p.hasNodePolicy() {
		used = 1
	}
	p.coversNode.Store(p.hasNodePolicy())
	return p.d.settings.put(uint32(bpfSettingSETTING_HOST_POLICY), used)
}

// attachNode extends enforcement to packets from the node to its pods, and to the
// interfaces that serve no external clients.
func (p *Policies) attachNode() error {
	_, linksErr := p.d.ServeLinks()
	errs := []error{linksErr}
	if p.d.outside.FromOutside == nil {
		errs = append(errs, errors.New("the datapath has no underlay interface, so policies are not enforced on its traffic"))
	}

	var err error
	for _, ep := range p.View().endpoints.all(&err) {
		errs = append(errs, p.attachPod(int(ep.Ifindex)))
	}
	return errors.Join(append(errs, err)...)
}

// PutNodeAddresses replaces the secondary addresses of nodes, each of which is
// identity.Host or identity.RemoteNode. They affect policy only, not routing.
func (p *Policies) PutNodeAddresses(all map[netip.Addr]identity.Number) (err error) {
	nodes := &p.View().nodeAddresses
	for a := range maps.Collect(nodes.all(&err)) {
		if _, ok := all[a.addr()]; !ok {
			err = cmp.Or(err, nodes.del(a))
		}
	}
	for a, n := range all {
		err = cmp.Or(err, nodes.put(toIP(a), uint32(n)))
	}
	return err
}

// HostAddresses returns the addresses of the node's interfaces, sorted. It is
// safe for concurrent use, and may be called without Open.
func (p *Policies) HostAddresses() (all []netip.Addr, err error) {
	for key := range p.d.Maps.ownAddresses.all(&err) {
		all = append(all, key.Address.addr())
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all), err
}
