package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"causeway/identity"
	"causeway/internal/companion"
	"causeway/tunnel/underlay"
	"causeway/tunnel/wireguard"
)

// wireGuardPart creates the WireGuard devices, without keys, in the background.
// Userspace WireGuard takes longer to start than the BPF programs to load.
type wireGuardPart struct {
	cfg            Config
	log            *slog.Logger
	cilium         ciliumSetup
	self           identity.Node
	wireGuardGroup *companion.Group
	underlay       underlayLink

	// deviceName is the prefix of the devices' names.
	deviceName string
	// wait waits for the devices. It may be called more than once.
	wait func()
}

func (p *wireGuardPart) Start(ctx context.Context, _ *runner) (err error) {
	p.wait = func() {}
	p.deviceName, err = p.cfg.nameWireGuard(p.cilium.wireGuardName, p.self.TunnelAddress(0))
	if err != nil {
		return err
	}

	// encryptionPart reports an error.
	if cfg, err := p.config(); err == nil && p.cfg.Encryption.Mode != identity.EncryptOff {
		p.wait = wireguard.Prepare(ctx, cfg)
	}
	return nil
}

func (p *wireGuardPart) Close() error {
	p.wait()
	return nil
}

// config returns the WireGuard settings from the configuration.
func (p *wireGuardPart) config() (wireguard.Config, error) {
	c := p.cfg.Encryption
	program, err := os.Executable()
	if err != nil {
		return wireguard.Config{}, fmt.Errorf("locate this binary to run userspace WireGuard: %w", err)
	}
	cfg := wireguard.Config{
		StateDir: filepath.Join(p.cfg.StateDir, "wireguard"), Node: p.cfg.Node.Address, Name: p.deviceName,
		Kind: c.Kind, Group: p.wireGuardGroup,
		Command: []string{program, "wireguard"}, MTU: underlay.WireGuardMTU(p.underlay.mtu.Underlay, p.cfg.Node.Address),
		VXLANPort: p.cfg.Node.VXLANPort, Log: p.log,
		Unlisted: p.cfg.Cluster.Chained, TransitDir: p.cfg.transitDir(),
	}
	cfg.Keepalive, _ = time.ParseDuration(c.Keepalive) // validated with the configuration
	for slot := range uint8(identity.TunnelSlots) {
		cfg.Tunnel[slot], cfg.MeshTunnel[slot] = p.self.TunnelAddress(slot), p.self.MeshTunnelAddress(slot)
		cfg.Ports[slot] = p.cilium.wireGuardPorts[slot]
	}
	return cfg, nil
}
