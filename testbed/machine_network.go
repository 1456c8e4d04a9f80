package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/testbed/internal/plan"
)

// Machines on the common network have the addresses of a cluster with the ID 0.
// Those behind NAT are at a site: 192.168.SITE.0/24 or fd00:192:168:SITE::/64.
const (
	machineSuffix, siteSuffix = "machine", "site" // of namespaces and ports
	maxSites                  = 30
	// hostSites is the host number after which the sites' routers begin.
	hostSites = 220
)

// siteAddress returns an address on the network of a [MachineOptions.NAT].
func (s *State) siteAddress(nat string, host int) netip.Prefix {
	switch site := slices.Index(s.Sites, nat) + 1; {
	case site == 0:
		return plan.OnUnderlay([]netip.Addr{s.Underlay.address(0, host)})[0]
	case s.Underlay == UnderlayIPv6:
		return netip.PrefixFrom(plan.IPv6(192, 168, site, host), 64)
	default:
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(site), byte(host)}), 24)
	}
}

func (s *State) siteBridge(nat string) string {
	if nat == "" {
		return plan.BridgeName
	}
	return fmt.Sprint(siteSuffix, slices.Index(s.Sites, nat)+1)
}

func (s *State) addressFor(o MachineOptions) (netip.Addr, error) {
	if !o.Reuse.IsValid() {
		return s.leaseMachineAddress(o.NAT)
	}

	taken := slices.ContainsFunc(s.Machines, func(m MachineState) bool { return m.Address == o.Reuse })
	for lease := 1; lease <= s.MachineLeases && !taken; lease++ {
		if s.siteAddress(o.NAT, plan.HostNodes+lease).Addr() == o.Reuse {
			return o.Reuse, nil
		}
	}

	return netip.Addr{}, fmt.Errorf("%s is not the address of a removed machine on this network", o.Reuse)
}

func (s *State) leaseMachineAddress(nat string) (netip.Addr, error) {
	s.MachineLeases++
	if plan.HostNodes+s.MachineLeases > hostSites {
		return netip.Addr{}, errors.New("the test-bed has used all its addresses for machines")
	}
	return s.siteAddress(nat, plan.HostNodes+s.MachineLeases).Addr(), nil
}

const siteRules = `table inet router {
	chain forward {
		type filter hook forward priority filter; policy drop
		ct state established,related accept
		ct state new iifname "inside" accept
	}
	chain postrouting {
		type nat hook postrouting priority srcnat
		iifname "inside" masquerade fully-random
	}
}`

// ensureSite creates a site's switch and router. The router reaches the common
// network, and the public addresses of clusters behind NAT.
func (ms Machines) ensureSite(ctx context.Context, s *State, nat string) error {
	if nat == "" || slices.Contains(s.Sites, nat) {
		return nil
	}
	s.Sites = append(s.Sites, nat)
	if len(s.Sites) > maxSites {
		return fmt.Errorf("a test-bed has at most %d private networks for machines", maxSites)
	}
	u := ms.bed.underlay()
	ns := ms.bed.nodeNS(nat, siteSuffix)
	site := len(s.Sites)
	bridge := s.siteBridge(nat)
	if err := u.plug(ns, plan.BridgeName, bridge+"-common", s.siteAddress("", hostSites+site).Addr()); err != nil {
		return err
	}
	err := errors.Join(u.makeBridge(bridge),
		u.cable(ns, "inside", bridge, bridge+"-inside", s.siteAddress(nat, plan.HostRouter)),
		runNFT(ctx, ns, siteRules), setSysctls(ns, routerSysctls...))
	if err == nil && slices.ContainsFunc(s.Clusters, func(c ClusterState) bool { return c.Router != nil }) {
		six := s.Underlay == UnderlayIPv6
		public := netip.PrefixFrom(plan.OnInternet(six, 0, site), plan.Internet(six).Bits())
		err = u.cable(ns, publicName, internetBridge, bridge+"-public", public)
	}
	if err != nil {
		return fmt.Errorf("creating the router of %s: %w", nat, err)
	}
	return ms.bed.store.update(ctx, func(now *State) error { now.Sites = s.Sites; return nil })
}

// plugIn creates a machine's network namespace.
func (ms Machines) plugIn(ctx context.Context, s *State, m *MachineState) error {
	ns := ms.bed.nodeNS(m.Name, machineSuffix)
	if err := ms.bed.underlay().plug(ns, s.siteBridge(m.NAT), portName(m.Name, machineSuffix)); err != nil {
		return err
	}
	return ms.configureAddress(ctx, s, m)
}

// configureAddress does what a DHCP client does. The common network's gateway
// does not exist.
func (ms Machines) configureAddress(ctx context.Context, s *State, m *MachineState) error {
	ns := ms.bed.nodeNS(m.Name, machineSuffix)
	gateway := s.siteAddress(m.NAT, plan.HostRouter)
	return errors.Join(runIP(ctx, ns, "address flush scope global dev "+plan.UplinkName),
		assignAddresses(ns, plan.UplinkName, netip.PrefixFrom(m.Address, gateway.Bits())),
		runIP(ctx, ns, fmt.Sprint("route replace default via ", gateway.Addr())))
}

func (ms Machines) readdress(ctx context.Context, s *State, m *MachineState) error {
	err := ms.bed.store.update(ctx, func(s *State) (err error) {
		m.Address, err = s.leaseMachineAddress(m.NAT)
		return errors.Join(err, s.saveMachine(m))
	})
	if err != nil || !m.Init.alive() {
		return err
	}
	return ms.configureAddress(ctx, s, m)
}
