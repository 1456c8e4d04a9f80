package datapath

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
)

// NodeLink is the IfIndex of the Subject that is the node itself: its loopback's.
const NodeLink = 1

// Numbers of network namespaces that are no pod's; see lib/rules.h.
const noNetns, ownNetns = -1, -2

func (p *Policies) judgesNode() bool {
	_, is := p.subjects[NodeLink]
	return is
}

// callForNode has the node's packets handed to their judges while it has a policy.
func (p *Policies) callForNode() error {
	for slot, program := range map[bpfPolicyProgram]*ebpf.Program{
		bpfPolicyProgramPROGRAM_FROM_NODE: p.programs.FromNode, bpfPolicyProgramPROGRAM_TO_NODE: p.programs.ToNode,
	} {
		var err error
		if p.judgesNode() {
			err = p.calls.Put(uint32(slot), program)
		} else {
			err = p.calls.Delete(uint32(slot))
		}
		if err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("handing the node's packets to the programs of policies: %w", err)
		}
	}
	return nil
}

// attachNode has what the node sends to its pods judged. Other links have programs anyway.
func (p *Policies) attachNode() (err error) {
	var errs []error
	if p.d.underlay == 0 {
		errs = append(errs, errors.New("the link with its address is no Ethernet, so what comes by it is not judged"))
	}
	for _, ep := range p.View().endpoints.all(&err) {
		errs = append(errs, p.attachPod(int(ep.Ifindex)))
	}
	return errors.Join(append(errs, err)...)
}
