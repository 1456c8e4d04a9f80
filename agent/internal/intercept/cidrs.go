package intercept

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/lb/routing"
)

// CheckCIDRs rejects the pod CIDRs of a cluster that is routed by address, unless they
// can be closed. In a VPC, an IP that a node does not know may be a new pod's, which must
// get no plaintext, or another machine's, which must stay reachable.
//
// exclusive means that the CIDRs are known to hold only pods. An overlay's CIDR does.
func CheckCIDRs(cidrs []netip.Prefix, exclusive bool, self identity.Node) error {
	if len(cidrs) == 0 {
		return errors.New("cluster.podCIDRs is empty")
	}

	for _, cidr := range cidrs {
		if cidr.Contains(self.Address) || cidr.Contains(self.OtherAddress) {
			return fmt.Errorf("the pod CIDR %s contains this node", cidr)
		}
		if !exclusive && !slices.ContainsFunc(self.OverlayIPs, cidr.Contains) {
			return fmt.Errorf("the pod CIDR %s may contain other machines", cidr)
		}
	}
	return nil
}

// CheckPod rejects a new pod with an IP to which other nodes would send plaintext until
// they learn of it.
func (k *Keeper) CheckPod(pod identity.Endpoint) error {
	for _, ip := range []netip.Addr{pod.Address, pod.Address6} {
		if ip.IsValid() && !routing.Contains(k.cfg.Declared, ip) {
			return fmt.Errorf("its IP %s is outside the cluster's pod CIDRs: add its subnet with "+
				"%v, or to cluster.podCIDRs", ip, helmvalues.Option("pod-cidr", ""))
		}
	}
	return nil
}
