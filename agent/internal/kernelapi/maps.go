package kernelapi

import (
	"net/netip"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

// bpfLB returns the frontends in the kernel, annotated with names from the
// tables.
func (s *API) bpfLB() ([]api.BPFFrontend, []<-chan struct{}, error) {
	entries, err := s.Datapath.ListFrontends()
	if err != nil {
		return nil, nil, err
	}
	txn := s.Tables.DB.ReadTxn()
	clusters := s.clusterNames()
	out := make([]api.BPFFrontend, 0, len(entries))
	for _, e := range entries {
		f := api.BPFFrontend{
			Address: e.Address.String(), Port: e.Port, Protocol: string(e.Protocol), ServiceID: e.Service,
			Affinity: string(e.Affinity), Outside: e.Outside, L7: e.L7, SessionAffinity: e.SessionAffinity,
			Sources: string(e.Sources), Redirect: e.Redirect,
			Backends:    s.bpfBackends(txn, clusters, e.Backends),
			Quarantined: s.bpfBackends(txn, clusters, e.Quarantined), FailOpen: e.FailOpen,
		}
		row, _, known := s.Tables.Frontends.Get(txn,
			s.Tables.Frontends.ByKey(table.FrontendKey(lb.Frontend{FrontendKey: e.FrontendKey})))
		if known {
			f.Service = row.Object.ServicePort.String()
		}
		out = append(out, f)
	}
	return out, nil, nil
}

// bpfBackends never returns nil, so that the API has a list instead of null.
func (s *API) bpfBackends(
	txn statedb.ReadTxn, clusters map[identity.ClusterID]string, entries []datapath.BackendEntry,
) []api.BPFBackend {
	out := make([]api.BPFBackend, 0, len(entries))
	for _, b := range entries {
		backend := api.BPFBackend{
			ID: b.ID, Slot: b.Slot, Group: "remote", Address: b.Address.Addr().String(), Port: b.Address.Port(),
			Cluster: clusters[b.Owner],
		}
		if b.Local {
			backend.Group = "local"
		}
		address := identity.Address{
			Cluster: backend.Cluster, Prefix: netip.PrefixFrom(b.Address.Addr(), b.Address.Addr().BitLen()),
		}
		if row, _, ok := s.Tables.Addresses.Get(txn, s.Tables.Addresses.ByKey(s.Tables.Addresses.Key(address))); ok {
			backend.Node = row.Object.Node
			backend.Endpoint = row.Object.Endpoint
		}
		out = append(out, backend)
	}
	return out
}

// bpfAddresses returns the address entries in the kernel.
func (s *API) bpfAddresses() ([]api.BPFAddress, []<-chan struct{}, error) {
	entries, err := s.Datapath.ListAddresses()
	if err != nil {
		return nil, nil, err
	}
	txn := s.Tables.DB.ReadTxn()
	clusters := s.clusterNames()
	out := make([]api.BPFAddress, 0, len(entries))
	for _, e := range entries {
		a := api.BPFAddress{
			Prefix: e.Prefix.String(), Identity: e.Identity, Cluster: clusters[e.Owner], Blackhole: e.Blackhole,
		}
		if e.Tunnel.IsValid() {
			a.Tunnel = e.Tunnel.String()
		}
		row := identity.Address{Cluster: a.Cluster, Prefix: e.Prefix}
		if row, _, ok := s.Tables.Addresses.Get(txn,
			s.Tables.Addresses.ByKey(s.Tables.Addresses.Key(row))); ok && !e.Blackhole {
			a.Node = row.Object.Node
			a.Endpoint = row.Object.Endpoint
		}
		id := identity.Identity{Number: e.Identity}
		if row, _, ok := s.Tables.Identities.Get(txn, s.Tables.Identities.ByKey(s.Tables.Identities.Key(id))); ok {
			a.Labels = row.Object.Labels.String()
		} else if e.Identity.Reserved() && !e.Blackhole {
			a.Labels = "reserved:" + e.Identity.String()
		}
		out = append(out, a)
	}
	return out, nil, nil
}

// Drop reasons counted by the kernel's conntrack, not by the BPF programs.
const (
	dropNoPort        = "no port of the node is left for a connection to that address"
	dropConntrackFull = "conntrack is full (net.netfilter.nf_conntrack_max)"
	dropOverShare     = "the pod is over its share of conntrack entries or masquerade ports"
)

// explainedDrops returns the non-zero drop counters, including conntrack's,
// which have no byte counts. It adds the flows most recently denied by policy.
func (s *API) explainedDrops() ([]api.BPFDrop, []<-chan struct{}, error) {
	const maxDenied = 20
	drops, _, err := s.bpfDrops()
	if err != nil {
		return drops, nil, err
	}
	denied, err := s.PolicyDrops()
	for i, d := range drops {
		for _, f := range denied {
			if d.Reason == datapath.DropPolicy && f.Effect == api.EffectDropped && f.Direction == d.Direction &&
				len(drops[i].Denied) < maxDenied {
				drops[i].Denied = append(drops[i].Denied, f)
			}
		}
	}
	return drops, nil, err
}

func (s *API) bpfDrops() ([]api.BPFDrop, []<-chan struct{}, error) {
	drops, err := s.Datapath.Drops()
	out := make([]api.BPFDrop, 0, len(drops))
	for _, d := range drops {
		out = append(out, api.BPFDrop{Reason: d.Reason, Direction: d.Direction, Packets: d.Packets, Bytes: d.Bytes})
	}
	// A kernel without the nf_conntrack_netlink module lacks these counters.
	// The others are still useful.
	conntrack, _ := s.ConntrackDrops()
	if conntrack.NoPort > 0 {
		out = append(out, api.BPFDrop{Reason: dropNoPort, Direction: "egress", Packets: conntrack.NoPort})
	}
	if conntrack.OverShare > 0 {
		out = append(out, api.BPFDrop{Reason: dropOverShare, Direction: "egress", Packets: conntrack.OverShare})
	}
	if conntrack.Full > 0 {
		out = append(out, api.BPFDrop{Reason: dropConntrackFull, Direction: "egress", Packets: conntrack.Full})
	}
	return out, nil, err
}

func (s *API) clusterNames() map[identity.ClusterID]string {
	names := map[identity.ClusterID]string{}
	for _, c := range s.Channels.All() {
		names[c.ID] = c.Cluster
	}
	return names
}
