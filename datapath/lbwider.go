package datapath

import (
	"causeway/internal/l4"
	"causeway/lb"
)

// widerSpace is SPACE_WIDER of bpf/lib/services.h.
const widerSpace = 0xfe

// widerKey returns the key of a frontend's second entry, and whether it may have one. That
// leads to all of the port's backends while the first leads to those of a zone or node, so
// that a failed SYN can leave these.
func widerKey(key frontendID) (wider frontendID, possible bool) {
	wider = key
	wider.Cluster = widerSpace
	return wider, !key.outside && key.Cluster == addressSpace && fromProtocol(key.Protocol) == l4.TCP
}

func needsWider(f lb.Frontend) bool { return f.ServicePort.Near != lb.Anywhere && !f.ProxyOnly() }

// applyWider writes or deletes the second entry of the frontend with key and policy.
func (b *balancer) applyWider(key frontendID, policy bpfFrontend, f lb.Frontend) error {
	wider, possible := widerKey(key)
	if !possible {
		return nil
	}
	if !needsWider(f) {
		return b.deleteFrontend(wider)
	}

	whole := lb.Frontend{ServicePort: f.ServicePort, Split: f.Split, Excluded: f.Excluded}
	whole.ServicePort.Near = lb.Anywhere
	policy.Flags &= uint8(bpfFrontendFlagFRONTEND_SPLIT)
	return b.applyFrontend(wider, policy, whole)
}

// deleteWithWider deletes a frontend and its second entry.
func (b *balancer) deleteWithWider(key frontendID) error {
	if wider, possible := widerKey(key); possible {
		if err := b.deleteFrontend(wider); err != nil {
			return err
		}
	}
	return b.deleteFrontend(key)
}
