package agent

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"causeway/agent/internal/health"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/internal/ifaddr"
	"causeway/internal/ports"
	"causeway/internal/upgrade"
	"causeway/internal/yamlfile"
	"causeway/observe/api"
	"causeway/tunnel/vxlan"
	"causeway/tunnel/wireguard"
)

// LoadConfig reads and validates an agent configuration. It rejects unknown
// fields, and ignores those that an earlier release had.
func LoadConfig(path string) (Config, error) {
	var cfg Config
	data, err := yamlfile.ReadFile(path, yamlfile.Small.Bytes)
	if err != nil {
		return cfg, err
	}
	file, err := yamlfile.ParseOne(data)
	if err == nil {
		file.JSON = upgrade.AgentConfig(file.JSON)
		err = file.Unmarshal(&cfg)
	}
	if err != nil {
		return cfg, fmt.Errorf("%s: %w", path, err)
	}

	if err := cfg.fillDetected(os.Getenv(helmvalues.DetectedEnv)); err != nil {
		return cfg, err
	}
	if err := fillOwnAddress(&cfg); err != nil {
		return cfg, fmt.Errorf("%s: %w", path, err)
	}
	cfg.setDefaults()
	if err := cfg.fillFromNode(); err != nil {
		return cfg, fmt.Errorf("%s: %w", path, err)
	}
	if err := cfg.check(); err != nil {
		return cfg, fmt.Errorf("%s: %w", path, file.Locate(err))
	}
	return cfg, nil
}

// fillOwnAddress resolves node.interface, and the etcd URLs without a host.
func fillOwnAddress(c *Config) (err error) {
	if n := &c.Node; n.Interface != "" {
		if n.Address.IsValid() {
			return errors.New("node.address and node.interface are both set: remove one")
		}
		if n.Address, err = ifaddr.Of(n.Interface); err != nil {
			return fmt.Errorf("node.interface: %w", err)
		}
	}
	for i, endpoint := range c.KVStore.Endpoints {
		if port, ok := strings.CutPrefix(endpoint, "https://:"); ok && c.Node.Address.IsValid() {
			c.KVStore.Endpoints[i] = "https://" + net.JoinHostPort(c.Node.Address.String(), port)
		}
	}
	return nil
}

func (c *Config) setDefaults() {
	setDefault(&c.Socket, api.DefaultSocket)
	setDefault(&c.StateDir, defaultStateDir)
	setDefault(&c.BPFFS, defaultBPFFS)
	setDefault(&c.LogLevel, "info")
	setDefault(&c.Node.VXLANPort, vxlan.DefaultPort)
	setDefault(&c.KVStore.CAFile, "/etc/causeway/pki/ca.crt")
	setDefault(&c.KVStore.CertFile, "/etc/causeway/pki/agent.crt")
	setDefault(&c.KVStore.KeyFile, "/etc/causeway/pki/agent.key")
	if !c.Kubernetes.Enabled() {
		setDefault(&c.Node.Name, hostName())
	}
	if c.Cluster.Chained {
		setDefault(&c.Encryption.Mode, identity.EncryptInterCluster)
	}
	setDefault(&c.Encryption.Mode, identity.EncryptAll)
	setDefault(&c.Encryption.Kind, wireguard.KindAuto)
	setDefault(&c.Encryption.RotateEvery, "720h")
	setDefault(&c.Encryption.Keepalive, "0")
	setDefault(&c.Encryption.DeviceName, wireguard.DefaultName)
	if len(c.Encryption.Ports) == 0 {
		c.Encryption.Ports = []uint16{wireguard.DefaultPort, wireguard.DefaultPort + 1}
	}
	setDefault(&c.Gossip.Mesh, "causeway")
	setDefault(&c.Gossip.Port, ports.Gossip)
	setDefault(&c.Gossip.MeshPort, ports.MeshGossip)
	setDefault(&c.Gossip.KeyFile, filepath.Join(c.StateDir, "gossip.keys"))
	setDefault(&c.Kubernetes.Healthz, health.DefaultAddress)
	setDefault(&c.Peering.Port, peering.DefaultPort)
	setDefault(&c.Peering.Quota, 250_000)
	if len(c.Peering.StoreEndpoints) == 0 {
		c.Peering.StoreEndpoints = c.KVStore.Endpoints
	}
	c.setCredentialDefaults()
	c.setCompanionDefaults()
	c.setTransitDefaults()
	c.setGlobalDNSDefaults()
}

// hostName returns the machine's lower-case host name without its domain, or ""
// if it has none.
func hostName() string {
	name, _ := os.Hostname()
	name, _, _ = strings.Cut(name, ".")
	return strings.ToLower(name)
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// peersDir holds the saved peer records.
func (c *Config) peersDir() string { return filepath.Join(c.StateDir, "peers") }

// proxyDir holds the proxy's sockets and log.
func (c *Config) proxyDir() string { return filepath.Join(c.StateDir, "proxy") }
