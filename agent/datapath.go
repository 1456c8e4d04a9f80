package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"strings"

	"causeway/agent/internal/kernelapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/policies"
	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/memlimit"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/underlay"
	"causeway/tunnel/vxlan"
)

// datapathPart creates the VXLAN device and loads the BPF programs, or adopts
// existing ones.
type datapathPart struct {
	cfg      Config
	log      *slog.Logger
	tables   *table.Tables
	cilium   ciliumSetup
	self     identity.Node
	underlay underlayLink

	// cgroup is the directory of the socket programs' cgroup.
	cgroup string
	vxlan  vxlan.Config
	device vxlan.Device
	bpf    *datapath.Datapath
	// origin and blackholes are all that the control plane needs of bpf.
	origin     datapath.Origin
	blackholes blackholeRoutes
	// noTransit is true if the datapath keeps unattached pods out of the tunnel.
	noTransit bool
	// reached is nil in a simulation.
	reached *underlay.Reached
}

// blackholeRoutes drop the packets to unknown addresses in the mesh's CIDRs.
type blackholeRoutes interface {
	Blackholes() ([]netip.Prefix, error)
	SetBlackholes([]netip.Prefix) error
}

func (p *datapathPart) Start(_ context.Context, r *runner) (err error) {
	if !p.cfg.Kubernetes.InCluster { // Otherwise bootPart has checked.
		if err := datapath.Check(host.ProbeNftables); err != nil {
			return err
		}
	}
	p.cgroup = p.cfg.Cgroup
	if p.cgroup == "" {
		if p.cgroup, err = datapath.CgroupRoot(); err != nil {
			return err
		}
	}
	p.noTransit = p.cilium.primary || p.self.Numbered()
	p.vxlan = vxlan.Config{
		Name: p.cilium.vxlanName(), Port: p.cfg.Node.VXLANPort, MTU: p.underlay.mtu.Of(p.cfg.Encryption.Mode),
		Address: p.cfg.Node.Address, Cluster: p.self.Cluster, IPv6: p.self.HasIPv6(), Guarded: p.cfg.Joined,
	}
	if p.device, err = vxlan.Ensure(p.vxlan); err != nil {
		return err
	}
	if p.bpf, err = datapath.Load(p.config(p.self)); err != nil {
		return err
	}
	p.origin = p.bpf.Origin()
	p.blackholes = p.bpf
	p.reached = p.newReached()

	r.api.AddToStatus(func(s *api.Status) { s.Maps = p.mapUsage(r.reconcilers.Overflow()) })
	r.problems.Register(p.bpf.Problems, p.bpf.Frontends().MaglevShortage, p.bpf.UnservedL3Interfaces)
	r.problems.RegisterSection(problems.Drops, p.countDrops)
	r.Go(p.bpf.KeepFilters)
	r.Go(p.bpf.KeepConnections)
	return nil
}

func (p *datapathPart) Close() error { return p.bpf.Close() }

func (p *datapathPart) config(self identity.Node) datapath.Config {
	var podSideOther netip.Addr
	for _, address := range self.PodSides() {
		if address != self.PodSide() {
			podSideOther = address
		}
	}
	c := p.cfg
	var masquerade *datapath.Masquerade
	if c.Masquerade.BPF {
		masquerade = &datapath.Masquerade{Exclude: c.unmasqueraded()}
	}
	memoryLimit, _ := memlimit.Read(os.DirFS("/"))
	return datapath.Config{
		PinDir: c.BPFFS, CgroupPath: p.cgroup, ClusterID: self.ClusterID, Chained: c.Cluster.Chained, Log: p.log,
		NodeAddress: c.Node.Address, NodeOther: p.underlay.otherAddress, UnderlayIndex: p.underlay.index,
		VXLANIndex: p.device.Index, VXLANPort: c.Node.VXLANPort, PodMTU: p.device.MTU,
		PodSide: self.PodSide(), PodSideOther: podSideOther, Masquerade: masquerade, MemoryLimit: memoryLimit,
		Tunnel:       [identity.TunnelSlots]netip.Addr{self.TunnelAddress(0), self.TunnelAddress(1)},
		MeshTunnel:   [identity.TunnelSlots]netip.Addr{self.MeshTunnelAddress(0), self.MeshTunnelAddress(1)},
		DisableFlows: !c.Flows.On(), Numbered: self.Numbered(), MapSizes: c.Maps.sizes(), NoTransit: p.noTransit,
		Handover: c.Cluster.Standby, GuardedHost: c.Joined,
		ChildCgroups: p.cilium.present(), BesideCilium: p.cilium.primary, CiliumHostIndex: p.cilium.hostIndex,
		EncryptPods: c.encryptsPods(), NativeRouting: c.Routing == api.RoutingHybrid,
		JoinedHost: c.Joined, L3Interfaces: strings.Join(c.LoadBalancer.L3Interfaces, " "),
	}
}

// countDrops adds the number of dropped packets to a status.
func (p *datapathPart) countDrops(s *api.Status) problem.List {
	drops, err := p.bpf.Drops()
	for _, d := range drops {
		if d.Reason != datapath.DropIPv6LinkLocal { // normal traffic when a link comes up
			s.Datapath.Drops += d.Packets
		}
	}

	if err != nil {
		return problem.List{problem.New(problem.Datapath, "cannot read the drop counters: %v", err)}
	}
	return nil
}

// kernelAPIPart serves the contents of the BPF maps, and the reasons for drops.
type kernelAPIPart struct {
	noClose
	tables         *table.Tables
	channels       *peers.Channels
	bpf            *datapath.Datapath
	device         vxlan.Device
	conntrackDrops func() (host.ConntrackDrops, error)
	policies       *policies.Policies
}

func (p *kernelAPIPart) Start(_ context.Context, r *runner) error {
	kernelAPI := &kernelapi.API{
		Tables: p.tables, Channels: p.channels, Datapath: p.bpf, Device: p.device.Name,
		ConntrackDrops: p.conntrackDrops, PolicyDrops: p.policies.Drops,
	}
	kernelAPI.Register(&r.api)
	return nil
}
