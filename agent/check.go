package agent

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/agent/internal/health"
	"causeway/agent/internal/proxy"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/iprange"
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/wireguard"
)

// check validates the configuration before anything on the node is changed.
func (c *Config) check() error {
	if c.Cluster.Name == "" {
		return errors.New("cluster.name is required: set it to this cluster's name, such as east")
	}
	if err := validate.Name("cluster.name", c.Cluster.Name); err != nil {
		return err
	}

	info := c.info(cmp.Or(c.Cluster.ConfiguredID, 1)) // An ID that is not configured is determined later.
	if err := identity.CheckCluster(info); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	if _, err := clusterlabels.NewClusterLabels(c.Cluster.Labels); err != nil {
		return fmt.Errorf("cluster.labels: %w", err)
	}
	if err := lb.CheckExternalCIDRs(c.Cluster.ExternalBackendCIDRs); err != nil {
		return fmt.Errorf("cluster.externalBackendCIDRs: %w", err)
	}
	if err := validate.Name("node.name", c.Node.Name); err != nil {
		return err
	}
	if len(c.Node.Zone) > maxZoneLength {
		return fmt.Errorf("node.zone has %d bytes; want at most %d", len(c.Node.Zone), maxZoneLength)
	}
	if err := errors.Join(identity.CheckLabelValue("node.region", c.Node.Region),
		identity.CheckLabelValue("node.zoneID", c.Node.ZoneID)); err != nil {
		return err
	}
	if err := c.checkMTU(); err != nil {
		return err
	}
	if err := c.checkAddress(); err != nil {
		return err
	}
	if err := c.checkPodCIDRs(); err != nil {
		return err
	}
	if err := c.Encryption.check(); err != nil {
		return fmt.Errorf("encryption: %w", err)
	}
	if err := c.checkChained(); err != nil {
		return fmt.Errorf("cluster.chained: %w", err)
	}
	if err := c.Maps.check(); err != nil {
		return err
	}
	if err := c.Policy.Mode.Check(); err != nil {
		return fmt.Errorf("policy.mode: %w", err)
	}
	if err := api.CheckAcknowledged(c.Acknowledge); err != nil {
		return fmt.Errorf("acknowledge: %w", err)
	}
	if err := c.checkLoadBalancer(); err != nil {
		return err
	}
	if err := c.BigTCP.Check(); err != nil {
		return fmt.Errorf("bigTCP: %w", err)
	}
	if err := checkRouting(c.Routing, c.Cluster.Chained, c.Encryption.Mode); err != nil {
		return fmt.Errorf("routing: %w", err)
	}
	if err := c.checkMasquerade(); err != nil {
		return fmt.Errorf("masquerade: %w", err)
	}
	if listen := c.Metrics.Listen; listen != "" {
		_, err := netip.ParseAddrPort(listen)
		if port, all := strings.CutPrefix(listen, ":"); all {
			_, err = strconv.ParseUint(port, 10, 16)
		}
		if err != nil {
			return fmt.Errorf("metrics.listen %q: want an address and port such as 127.0.0.1:9464, "+
				"or only a port such as :9464 to listen on all addresses", listen)
		}
	}
	if c.Kubernetes.InCluster && c.Kubernetes.Kubeconfig != "" {
		return errors.New("kubernetes: both inCluster and kubeconfig are set; remove one")
	}
	if c.Kubernetes.Context != "" && c.Kubernetes.Kubeconfig == "" {
		return errors.New("kubernetes.context is set without kubeconfig; specify the file that defines it")
	}
	if err := errors.Join(c.checkNodeAPI(), c.checkFederation(),
		c.checkWorkloadIdentity(), c.checkWorkloadSockets()); err != nil {
		return err
	}
	if err := health.CheckAddress(c.Kubernetes.Healthz); err != nil {
		return err
	}
	if err := c.Flows.check(); err != nil {
		return err
	}
	if err := c.Flows.checkSinks(); err != nil {
		return err
	}
	if err := c.Companions.check(); err != nil {
		return err
	}
	if err := c.checkProxy(); err != nil {
		return err
	}
	if err := c.checkUI(); err != nil {
		return err
	}
	if err := c.checkHubble(); err != nil {
		return err
	}
	if listen := c.XDS.Listen; listen != "" {
		if _, err := netip.ParseAddrPort(listen); err != nil {
			return fmt.Errorf("xds.listen %q: want an address and port such as 172.29.1.11:7960", listen)
		}
	}
	if err := c.KVStore.check(); err != nil {
		return fmt.Errorf("kvstore: %w", err)
	}
	if err := c.checkNodeCredentials(); err != nil {
		return err
	}
	if err := c.Gossip.check(); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	if err := c.Peering.check(); err != nil {
		return fmt.Errorf("peering: %w", err)
	}
	if err := c.GlobalDNS.Check(); err != nil {
		return err
	}
	if err := c.HostDNS.check(c.Kubernetes.Enabled()); err != nil {
		return err
	}
	if err := c.checkTransit(); err != nil {
		return fmt.Errorf("transit: %w", err)
	}
	return nil
}

// checkChained rejects settings that do not work behind another CNI plugin.
func (c *Config) checkChained() error {
	switch pods := c.Node.PodCIDRs; {
	case !c.Cluster.Chained, c.Cluster.RouteByAddress:
	case !c.Kubernetes.Enabled():
		return errors.New("requires Kubernetes: set kubernetes.kubeconfig or kubernetes.inCluster")
	case pods[0].Addr().Is4() && pods[0].Bits() > identity.MinChainedIPv4:
		return fmt.Errorf("node.podCIDRs %s is too small, want a /%d or larger", pods[0], identity.MinChainedIPv4)
	}
	return nil
}

func (c *Config) checkLoadBalancer() error {
	if a := c.LoadBalancer.Algorithm; a != "" && a != lb.AlgorithmRandom && a != lb.AlgorithmMaglev {
		return fmt.Errorf("loadBalancer.algorithm %q: want %s or %s", a, lb.AlgorithmRandom, lb.AlgorithmMaglev)
	}
	if c.LoadBalancer.IgnoreExternalIPs && c.Cluster.Chained {
		return errors.New("loadBalancer.ignoreExternalIPs is not supported in chained mode, where the cluster's own " +
			"load balancer serves them: enable the API server's admission plugin DenyServiceExternalIPs instead")
	}
	if len(c.LoadBalancer.L3Interfaces) > 0 && c.Cluster.Chained {
		return errors.New("loadBalancer.l3Interfaces is not supported in chained mode, where the cluster's own " +
			"load balancer serves them: remove it")
	}
	return nil
}

// checkAddress validates the node's addresses, which must be outside the
// cluster's CIDRs.
func (c *Config) checkAddress() error {
	if err := validate.Address(c.Node.Address); err != nil {
		return fmt.Errorf("node.address: %w; want this node's IPv4 or IPv6 address on the underlay", err)
	}
	if c.Node.OtherAddress.IsValid() {
		if err := identity.CheckOtherAddress(c.Node.OtherAddress, c.Node.Address); err != nil {
			return fmt.Errorf(
				"node.otherAddress: %w; want this node's address in the other IP family than node.address, or none",
				err)
		}
	}
	if c.Node.PublicAddress.IsValid() {
		if err := identity.CheckPublicAddress(c.Node.PublicAddress, c.Node.Address); err != nil {
			return fmt.Errorf("node.publicAddress: %w; want the public IP that NAT maps to node.address, or none", err)
		}
	}
	for _, p := range c.exclusiveRanges() {
		if p.Contains(c.Node.PublicAddress) {
			return fmt.Errorf("node.publicAddress %s is inside the cluster's CIDR %s; "+
				"want the public IP that NAT maps to node.address",
				c.Node.PublicAddress, p)
		}
		if p.Contains(c.Node.Address) {
			return fmt.Errorf(
				"node.address %s is inside the cluster's CIDR %s; want this node's address on the underlay",
				c.Node.Address, p)
		}
		if c.Node.OtherAddress.IsValid() && p.Contains(c.Node.OtherAddress) {
			return fmt.Errorf("node.otherAddress %s is inside the cluster's CIDR %s; want this node's own address",
				c.Node.OtherAddress, p)
		}
	}
	return nil
}

// exclusiveRanges returns the cluster's CIDRs that no node may be in.
func (c *Config) exclusiveRanges() []netip.Prefix {
	if c.Cluster.RouteByAddress {
		return c.Cluster.ServiceCIDRs
	}
	return slices.Concat(c.Cluster.PodCIDRs, c.Cluster.ServiceCIDRs)
}

// checkPodCIDRs requires one CIDR, or one of each family, within the cluster's.
func (c *Config) checkPodCIDRs() error {
	if c.Cluster.RouteByAddress {
		return c.checkByAddress()
	}
	if len(c.Node.PodCIDRs) == 0 || len(c.Node.PodCIDRs) > 2 {
		return fmt.Errorf("node.podCIDRs: %d CIDRs, want one, or one IPv4 and one IPv6", len(c.Node.PodCIDRs))
	}
	for i, p := range c.Node.PodCIDRs {
		if !iprange.AnyContains(c.Cluster.PodCIDRs, p) {
			return fmt.Errorf("node.podCIDRs %s: want a CIDR within cluster.podCIDRs %v", p, c.Cluster.PodCIDRs)
		}
		if p != p.Masked() {
			return fmt.Errorf("node.podCIDRs %s: has host bits, write %s", p, p.Masked())
		}
		if size := p.Addr().BitLen() - p.Bits(); size < 3 {
			return fmt.Errorf("node.podCIDRs %s: too small, want 8 addresses or more", p)
		}
		if i == 1 && p.Addr().Is4() == c.Node.PodCIDRs[0].Addr().Is4() {
			return fmt.Errorf("node.podCIDRs %s and %s are in the same IP family", c.Node.PodCIDRs[0], p)
		}
	}
	return nil
}

func (e EncryptionConfig) check() error {
	if _, err := identity.ParseEncryption(string(e.Mode)); err != nil {
		return err
	}
	switch e.Kind {
	case wireguard.KindAuto, wireguard.KindKernel, wireguard.KindUserspace:
	default:
		return fmt.Errorf("kind %q is not one of auto, kernel and userspace", e.Kind)
	}
	if len(e.Ports) != identity.TunnelSlots || e.Ports[0] == e.Ports[1] || e.Ports[0] == 0 || e.Ports[1] == 0 {
		return fmt.Errorf("ports %v: want %d distinct ports", e.Ports, identity.TunnelSlots)
	}
	if d, err := time.ParseDuration(e.Keepalive); err != nil || (d != 0 && (d < time.Second || d > time.Hour)) {
		return fmt.Errorf("keepalive %q: want 1s to 1h, or 0 for none", e.Keepalive)
	}
	every, err := time.ParseDuration(e.RotateEvery)
	if err != nil {
		return fmt.Errorf("rotateEvery %q is not a duration, such as 720h", e.RotateEvery)
	}
	if every != 0 && every < time.Minute {
		return fmt.Errorf("rotateEvery %s: want at least a minute, or 0 for never", every)
	}
	return nil
}

func (c *Config) checkProxy() error {
	if p := c.Proxy.AccessLog; !(p >= 0 && p <= 100) {
		return fmt.Errorf("proxy.accessLog %v: want a percentage from 0 to 100", p)
	}
	if r := c.Proxy.TraceSampleRate; r != nil && !(*r >= 0 && *r <= 1) {
		return fmt.Errorf("proxy.traceSampleRate %v: want a fraction from 0 to 1, such as 0.05 for 5%%", *r)
	}
	return proxy.CheckDir(c.proxyDir())
}

func (g GossipConfig) check() error {
	if err := validate.Name("mesh", g.Mesh); err != nil {
		return err
	}
	if g.Port == g.MeshPort {
		return fmt.Errorf("port and meshPort are both %d; they must differ", g.Port)
	}
	return nil
}

func (p PeeringConfig) check() error {
	for _, endpoint := range p.Endpoints {
		if _, _, err := net.SplitHostPort(endpoint); err != nil {
			return fmt.Errorf("endpoints: %q: %w; want host:port", endpoint, err)
		}
	}
	if err := peering.CheckEndpoints(p.TransitEndpoints); err != nil {
		return fmt.Errorf("transitEndpoints: %w", err)
	}
	for _, endpoint := range p.PublicStoreEndpoints {
		if at, ok := strings.CutPrefix(endpoint, "https://"); !ok || peering.CheckEndpoints([]string{at}) != nil {
			return fmt.Errorf("publicStoreEndpoints: %q: want https://host:port", endpoint)
		}
	}
	if err := identity.CheckAliasPool(p.Aliases); err != nil {
		return fmt.Errorf("aliases: %w", err)
	}
	if p.Quota < 1000 {
		return fmt.Errorf("quota %d: at least 1000 entries are needed for a small cluster", p.Quota)
	}
	return nil
}

func (k KVStoreConfig) check() error {
	if len(k.Endpoints) == 0 {
		return fmt.Errorf("endpoints are missing, want at least one like https://192.0.2.1:2379")
	}
	return nil
}

// CheckFiles checks that the configured etcd CA, certificate and key files are
// readable, as the agent requires at startup.
func (c *Config) CheckFiles() error {
	if c.nodeCredentials() && !c.credentialFiles().Exist() {
		return c.checkFirstStart()
	}
	for _, f := range []struct{ setting, path string }{
		{"caFile", c.KVStore.CAFile}, {"certFile", c.KVStore.CertFile}, {"keyFile", c.KVStore.KeyFile},
	} {
		file, err := os.Open(f.path)
		if err != nil {
			return fmt.Errorf("kvstore.%s: %w: get the file from the cluster's etcd, or from whoever runs its CA",
				f.setting, err)
		}
		_ = file.Close()
	}
	return nil
}
