package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"causeway/agent/api"
	"causeway/agent/policies"
	"causeway/clustermesh/peering"
	"causeway/internal/trust/nodeapi"
)

// setupPolicies creates the network policy enforcer.
func (a *agent) setupPolicies() (err error) {
	a.setupInspection()
	cfg := policies.Config{
		Tables: a.tables, Node: a.node, Kernel: a.datapath.Policies(), Sightings: a.datapath.Sightings,
		Store: a.own().Store, Listed: a.ownListed,
		File: filepath.Join(a.cfg.StateDir, "policies.json"), Mesh: a.channels, Log: a.log, Cilium: a.cilium.primary,
		Keys: a.inspection.keys, Secrets: a.inspection.store,
		MeshPorts:      append([]uint16{a.cfg.Gossip.Port, a.cfg.Gossip.MeshPort, a.cfg.Peering.Port, a.cfg.Transit.ClusterPort}, a.cfg.Encryption.Ports...),
		StorePorts:     append(storePorts(a.cfg.KVStore.Endpoints), a.cfg.ControlPorts.ports()...),
		WireGuardPorts: a.cfg.Encryption.Ports, TransitPort: a.cfg.Transit.Port,
		SetPolicyFrontends: a.balancer.SetPolicyFrontends,
		Masquerades: func(to netip.Addr) bool {
			m := a.cfg.Masquerade
			return m.enabled() && !slices.ContainsFunc(m.Exclude, func(p netip.Prefix) bool { return p.Contains(to) })
		},
		Announcer: func(ip netip.Addr) string {
			all := a.gatewayPath.Announcements()
			if i := slices.IndexFunc(all, func(one api.Announcement) bool { return one.Address == ip }); i >= 0 {
				return all[i].Node
			}
			return ""
		},
		AwaitProxy: func() { a.proxies.Await() },
		Ask: func(ctx context.Context, cluster string, question []byte) ([]byte, error) {
			c := a.channels.Get(cluster)
			if c == nil || c.Local {
				return nil, fmt.Errorf("cluster %s is not connected", cluster)
			}
			return a.peering.AskPolicy(ctx, c.Peer(), question)
		},
	}
	if a.kubernetes != nil {
		cfg.OptionalMarker, cfg.NoTransit = api.OptionalMarker(a.cfg.Socket), a.noTransit()
		if cfg.Kubernetes, err = a.kubernetes.Policies(); err != nil {
			return err
		}
	}
	if a.policies, err = policies.New(cfg); err != nil {
		return err
	}
	a.reconcilers.AskAs(api.ProblemPolicy, a.policies.Problems)
	a.reconcilers.OnPrune(a.policies.Settle)
	return nil
}

// noTransit reports whether the datapath keeps unattached pods out of the tunnel.
func (a *agent) noTransit() bool {
	self := a.self()
	return a.cilium.primary || self.Numbered()
}

// ports returns the ports for certificate renewal, the CA holder and etcd's
// quorum.
func (c ControlPortsConfig) ports() []uint16 {
	ports := []uint16{cmp.Or(c.NodeAPI, nodeapi.Port), cmp.Or(c.Holder, peering.DefaultHolderPort)}
	if c.EtcdPeer != 0 {
		ports = append(ports, c.EtcdPeer)
	}
	return ports
}

// storePorts returns the local etcd's ports, and the default client and member
// ports of etcd and of "clustermesh install", which peers may use.
func storePorts(endpoints []string) []uint16 {
	ports := []uint16{2379, 2380, 7961, 7962}
	for _, e := range endpoints {
		if port, err := strconv.ParseUint(strings.TrimSuffix(e[strings.LastIndex(e, ":")+1:], "/"),
			10, 16); err == nil {
			ports = append(ports, uint16(port))
		}
	}
	return ports
}
