package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/companion"
	"causeway/lb/l7"
	"causeway/tunnel/transit"
)

// transitPart loads the node's transit key and its WireGuard endpoints for transit
// peers, and keeps the transit process running while there is a configuration.
type transitPart struct {
	noClose
	cfg          Config
	log          *slog.Logger
	cilium       ciliumSetup
	transitGroup *companion.Group

	client *transit.Client
	// configured must be signaled after the client has been configured.
	configured chan struct{}
}

// Start runs the process immediately with the saved configuration, so that after
// a reboot the links come up while the datapath loads.
func (p *transitPart) Start(_ context.Context, r *runner) (err error) {
	t := p.cfg.Transit
	p.client, err = transit.NewClient(p.cfg.transitDir(), transit.Self{
		Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name, Address: p.cfg.Node.Address,
		Port: t.Port, ClusterPort: t.ClusterPort, ForwardPort: t.ForwardPort,
		WireGuardPorts: [2]uint16(p.cilium.wireGuardPorts),
	})
	if err != nil {
		return err
	}
	p.configured = make(chan struct{}, 1)
	return p.supervise(r)
}

// supervise runs the transit process, which outlives the agent and exits by itself
// when its configuration is removed.
func (p *transitPart) supervise(r *runner) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate this binary to run the transit process: %w", err)
	}
	build, err := l7.BuildID()
	if err != nil {
		return err
	}
	dir, err := filepath.Abs(p.cfg.transitDir())
	if err != nil {
		return err
	}
	s := companion.Supervisor{
		Name: "the transit process", Group: p.transitGroup, MaxBackoff: 5 * time.Second,
		Log: companion.Log{Path: filepath.Join(dir, "transit.log"), Largest: 1 << 20},
	}
	server := companion.Server{
		Socket: transit.Socket(dir), Command: []string{program, "transit", dir, build}, Grace: 10 * time.Second,
		Prepare: p.awaitConfig, Follow: p.follow,
		Failed: func(err error) {
			p.log.Warn("restarting the transit process", "error", err)
			p.client.SetStatus(transit.Status{Error: err.Error()})
		},
	}
	r.GoNow(infallible(func(ctx context.Context) { s.Run(ctx, server) }))
	return nil
}

func (p *transitPart) awaitConfig(ctx context.Context) {
	for p.client.Config() == nil && ctx.Err() == nil {
		p.client.SetStatus(transit.Status{})
		select {
		case <-p.configured:
		case <-ctx.Done():
		}
	}
}

func (p *transitPart) follow(ctx context.Context, outdated bool) error {
	if outdated {
		p.log.Info("replacing the transit process of another build")
	} else if err := p.client.Follow(ctx); p.client.Config() != nil {
		return err
	}
	return nil
}

// entry returns the transit settings that the node publishes at startup.
func (p *transitPart) entry() identity.NodeTransit {
	entry := identity.NodeTransit{Key: p.client.PublicKey(), Port: p.cfg.Transit.ClusterPort}
	switch selected, before := p.cfg.Transit.Node, p.client.Config(); {
	case selected != nil && *selected:
		entry.Preferred = true
	case selected != nil:
		entry.Port = 0
	case before != nil && p.cfg.Kubernetes.Enabled():
		// Keep the previous role until the Node's label is read, so that a
		// restart moves no links.
		entry.Preferred = slices.ContainsFunc(before.Relays, func(m transit.Member) bool {
			return m.Name == p.cfg.Node.Name && m.Preferred
		})
	}
	if p.cfg.Transit.Node == nil && p.cfg.Transit.Port != 0 && p.cfg.wasExcluded() {
		entry.Excluded = true
		if before := p.client.Config(); before == nil || !before.IsRelay() {
			entry.Port = 0
		}
	}
	return entry
}

func (c *Config) transitDir() string { return filepath.Join(c.StateDir, "transit") }

func (c *Config) setTransitDefaults() {
	t := &c.Transit
	if t.Expose || len(c.Peering.TransitEndpoints) > 0 {
		setDefault(&t.Port, transit.DefaultPort)
	}
	setDefault(&t.ClusterPort, transit.DefaultClusterPort)
	setDefault(&t.ForwardPort, transit.DefaultForwardPort)
	if c.Encryption.Cgroup != "" {
		setDefault(&t.Cgroup, filepath.Join(filepath.Dir(c.Encryption.Cgroup), "transit"))
	}
}

// checkTransit rejects ports that the agent would bind twice, and an invalid proxy.
func (c *Config) checkTransit() error {
	used := map[uint16]string{
		c.Node.VXLANPort: "node.vxlanPort", c.Gossip.Port: "gossip.port", c.Gossip.MeshPort: "gossip.meshPort",
		c.Peering.Port: "peering.port",
	}
	for _, port := range c.Encryption.Ports {
		used[port] = "encryption.ports"
	}
	names := []string{"port", "clusterPort", "forwardPort"}
	for i, port := range []uint16{c.Transit.Port, c.Transit.ClusterPort, c.Transit.ForwardPort} {
		if other, taken := used[port]; taken && port != 0 {
			return fmt.Errorf("%s and %s are both %d; they must differ", names[i], other, port)
		}
		used[port] = "transit." + names[i]
	}
	return c.Transit.checkProxy()
}
