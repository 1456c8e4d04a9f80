package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/table"
	"causeway/internal/cilium"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/tunnel/underlay"
	"causeway/tunnel/upkeep"
	"causeway/tunnel/vxlan"
	"causeway/tunnel/wireguard"
)

// ciliumDeviceName is the VXLAN device's name alongside Cilium, and the prefix of
// the WireGuard devices'. Cilium treats an interface with an address and a route
// as an uplink: it masquerades there, and lowers every pod's MTU to the
// interface's. It skips names that begin with "cni".
const ciliumDeviceName = "cni-causeway"

// ciliumPart finds Cilium, replaces the defaults that conflict with it, and rejects
// unsupported configurations.
type ciliumPart struct {
	noClose
	cfg    Config
	log    *slog.Logger
	tables *table.Tables

	ciliumSetup
}

// ciliumSetup is what Cilium's presence or absence means for the other parts.
type ciliumSetup struct {
	ciliumSigns
	// wireGuardPorts are the UDP ports that WireGuard uses.
	wireGuardPorts []uint16
	// wireGuardName is the prefix of its devices, unless the tunnel address needs another.
	wireGuardName string
	// sharesPorts is true if Causeway serves other clusters' pods at Cilium's node ports and
	// host ports. It mirrors cilium_ports_are_shared in datapath/bpf/lib/cilium_ports.h.
	sharesPorts bool
}

func (p *ciliumPart) Start(_ context.Context, r *runner) (err error) {
	r.problems.Register(p.problems)
	if c := p.cfg; c.Cluster.Standby && !(c.Cluster.RouteByAddress && c.Kubernetes.Enabled()) {
		return errors.New("cluster.standby needs cluster.routeByAddress and Kubernetes")
	}
	var netkit bool
	if p.ciliumSigns, netkit, err = p.cfg.findCilium(); err != nil {
		return err
	}

	encryption := p.cfg.Encryption
	if p.primary {
		if encryption, err = p.cfg.encryptionBesideCilium(netkit); err != nil {
			return fmt.Errorf("this node runs Cilium: %w", err)
		}
		p.log.Info("running alongside Cilium", "wireguardPorts", encryption.Ports)
	}
	p.sharesPorts = p.primary && !p.cfg.Cluster.Standby
	p.wireGuardPorts = encryption.Ports
	p.wireGuardName = encryption.DeviceName

	if !p.cfg.Cluster.Chained || p.cfg.CNIConfDir == "" {
		return nil
	}
	if p.wireGuardName, err = p.cfg.nameWireGuard(p.wireGuardName, netip.Addr{}); err != nil {
		return err
	}
	return underlay.RemoveRenamed(p.vxlanName(), p.wireGuardName)
}

func (s ciliumSetup) vxlanName() string {
	if s.primary {
		return ciliumDeviceName
	}
	return vxlan.DefaultName
}

// ciliumSigns is the evidence of Cilium on a node.
type ciliumSigns struct {
	// primary means that Cilium connects the pods.
	primary bool
	// hostIndex is the index of its host interface, or 0.
	hostIndex int
}

// present also covers a Cilium that is starting for the first time. Older
// Cilium releases cannot finish starting while Causeway has programs on the
// root cgroup.
func (s ciliumSigns) present() bool { return s.primary || s.hostIndex != 0 }

// findCilium looks for Cilium on a node in chained mode.
func (c *Config) findCilium() (signs ciliumSigns, netkit bool, err error) {
	if !c.Cluster.Chained || c.CNIConfDir == "" {
		return signs, false, nil
	}
	kinds, err := underlay.InterfaceKinds()
	if err != nil {
		return signs, false, err
	}
	for name, kind := range kinds {
		netkit = netkit || (kind == "netkit" && strings.HasPrefix(name, "lxc"))
	}
	inChain, configured := cilium.InChain(c.CNIConfDir)
	if kinds[cilium.HostInterface] != "" {
		host, err := net.InterfaceByName(cilium.HostInterface)
		if err != nil {
			return signs, false, fmt.Errorf("finding %s: %w", cilium.HostInterface, err)
		}
		signs.hostIndex = host.Index
	}
	// With cni.uninstall, Cilium removes its configuration while it restarts.
	signs.primary = inChain || (signs.hostIndex != 0 && !configured)
	return signs, netkit, nil
}

// encryptionBesideCilium returns the settings with which WireGuard runs alongside Cilium.
func (c *Config) encryptionBesideCilium(netkit bool) (EncryptionConfig, error) {
	e := c.Encryption
	if e.DeviceName == wireguard.DefaultName {
		e.DeviceName = ciliumDeviceName
	}
	if slices.Equal(e.Ports, []uint16{wireguard.DefaultPort, wireguard.DefaultPort + 1}) {
		e.Ports = cilium.WireGuardPorts()
	}
	switch {
	case netkit:
		return e, errors.New("its pods have netkit interfaces, but " + cilium.NetkitAdvice)
	case !c.Cluster.RouteByAddress:
		return e, errors.New("it can give pods any address, " +
			"including those that Causeway reserves in a node's pod CIDR: " +
			"set cluster.routeByAddress, or the Helm value routeByAddress, to true")
	case c.encryptsPods():
		return e, errors.New("it " + cilium.EncryptionAdvice)
	case slices.Contains(e.Ports, cilium.WireGuardPort):
		return e, fmt.Errorf("it needs UDP port %d for WireGuard: remove that port from encryption.ports",
			cilium.WireGuardPort)
	}
	return e, nil
}

// watch restarts the agent when Cilium arrives, leaves or switches to netkit.
func (p *ciliumPart) watch(*upkeep.Repairs) error {
	signs, netkit, err := p.cfg.findCilium()
	if err == nil && (signs != p.ciliumSigns || (signs.primary && netkit)) {
		return fmt.Errorf("%w: Cilium was added, removed or reconfigured", upkeep.ErrMoved)
	}
	return err
}

// problems reports Cilium's ClusterMesh. Stopping the agent would not help,
// because the datapath outlives it.
func (p *ciliumPart) problems() problem.List {
	if !p.primary || p.cfg.Cluster.Standby {
		return nil
	}
	txn := p.tables.DB.ReadTxn()
	for _, namespace := range []string{"kube-system", "cilium"} {
		name := lb.Name{Namespace: namespace, Name: cilium.MeshService}
		if slices.ContainsFunc(p.tables.ServicesNamed(txn, name), func(s lb.Service) bool {
			return s.Cluster == p.cfg.Cluster.Name
		}) {
			return problem.List{problem.New(problem.PodNetwork,
				"Cilium's ClusterMesh is enabled (Service %s), and %s", name, cilium.MeshAdvice())}
		}
	}
	return nil
}
