package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"causeway/identity"
	"causeway/internal/exitmarks"
	"causeway/k8s"
)

const (
	// nodeNameEnv names the environment variable that holds the node's name,
	// set by the downward API.
	nodeNameEnv = "NODE_NAME"
	// nodeInfoTimeout limits the request for the Node object at startup.
	nodeInfoTimeout = 30 * time.Second
)

// A NodeError means that LoadConfig could not get this node's addresses from its Node. That
// is temporary on a new node: the API server's cluster IP needs kube-proxy, which starts at
// the same time, and other controllers fill in the Node's IP and pod CIDR.
type NodeError struct{ error }

func (e NodeError) Unwrap() error { return e.error }

// nodeObject returns the name of this node's Node in Kubernetes. Node.Name
// differs from it if it is not a DNS label; see identity.NodeLabel.
func (c *Config) nodeObject() string { return cmp.Or(c.Node.object, c.Node.Name) }

// publicAddress returns the configured public IP, or else the first usable one
// of the Node's ExternalIPs, if any.
func (c *Config) publicAddress(externalIPs []netip.Addr) netip.Addr {
	if c.Node.PublicAddress.IsValid() {
		return c.Node.PublicAddress
	}
	for _, ip := range externalIPs {
		if identity.CheckPublicAddress(ip, c.Node.Address) == nil {
			return ip
		}
	}
	return netip.Addr{}
}

// locality returns the configured locality, completed by the Node's labels.
func (c *NodeConfig) locality(labeled identity.Locality) identity.Locality {
	return identity.Locality{Region: c.Region, Zone: c.Zone, ZoneID: c.ZoneID}.Or(labeled).Sanitized()
}

// fillFromNode fills in the node's missing settings from its Kubernetes Node.
func (c *Config) fillFromNode() error {
	if !c.Kubernetes.Enabled() {
		return nil
	}
	setDefault(&c.Node.Name, os.Getenv(nodeNameEnv))
	c.Node.object, c.Node.Name = c.nodeObject(), identity.NodeLabel(c.Node.Name)
	if c.Node.Name == "" || (c.Node.Address.IsValid() && (len(c.Node.PodCIDRs) > 0 || c.Cluster.RouteByAddress)) {
		return nil // check reports a missing name
	}
	rest, err := k8s.AgentRESTConfig(c.Kubernetes.Kubeconfig, c.Kubernetes.Context, c.Kubernetes.InCluster)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), nodeInfoTimeout)
	defer cancel()
	get := k8s.NodeInfo
	if c.Cluster.RouteByAddress {
		get = k8s.NodeIPs
	}
	info, err := get(ctx, rest, c.nodeObject())
	if c.Kubernetes.AllocateNodeCIDRs && errors.Is(err, k8s.ErrNoPodCIDRs) {
		err = fmt.Errorf(exitmarks.Node+"%s has no pod CIDR from Causeway's controller yet: "+
			"see the Node's Events, and check that the controller runs", c.nodeObject())
	}
	if err != nil {
		return NodeError{err}
	}
	if !c.Node.Address.IsValid() {
		c.Node.Address = info.Address
		// Some clouds give nodes an address from their pod CIDR. Ignore such an
		// address.
		if !slices.ContainsFunc(c.exclusiveRanges(), func(p netip.Prefix) bool {
			return p.Contains(info.OtherAddress)
		}) {
			setDefault(&c.Node.OtherAddress, info.OtherAddress)
		}
	}
	c.Node.fromObject = true
	c.Node.externalIPs = info.ExternalIPs
	c.Node.labeled = info.Locality
	if len(c.Node.PodCIDRs) == 0 {
		c.Node.PodCIDRs = info.PodCIDRs
	}
	return nil
}
