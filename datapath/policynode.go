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
		bpfPolicyProgramPROGRAM_FROM_NODE: p.programs.FromNode, bpfPolicyProgramPROGRAM_TO_NODE: p.programs.ToNode,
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
	return nil
}

// attachNode extends enforcement to packets from the node to its pods. The
// other links already have programs.
func (p *Policies) attachNode() (err error) {
	var errs []error
	if p.d.underlay == 0 {
		errs = append(errs,
			errors.New("the interface with its address is not Ethernet, so policies are not enforced on its traffic"))
	}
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
