package datapath

import "net/netip"

// Resolved returns the names that a pod has resolved through the DNS proxy, by
// address. It omits expired responses, which admit no new connection.
func (v *PolicyView) Resolved(pod netip.Addr) (map[netip.Addr][]string, error) {
	ep, ok, err := v.endpoint(pod)
	if !ok {
		return nil, err
	}

	names := map[netip.Addr][]string{}
	now := uint32(uptime().Seconds())
	err = v.eachAnswer(func(peer judgeNamedKey, name string, until uint32) {
		if peer.Link == ep.Ifindex && until > now {
			a := bpfIpAddr(peer.Address).addr()
			names[a] = append(names[a], name)
		}
	})
	return names, err
}
