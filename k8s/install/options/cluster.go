package options

import (
	"encoding/json"
	"fmt"
	"net"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/nodecidrs"
)

// NodeCIDRs makes the controller give Nodes their pod CIDRs.
type NodeCIDRs struct {
	// --allocate-node-cidrs: give each Node a subnet of the pod CIDRs, where Kubernetes does not
	// +default: false
	// +resets: nodeCIDRs
	// +agent: kubernetes.allocateNodeCIDRs
	Allocate bool `json:"allocate,omitempty"`

	// --node-cidr-mask-size-ipv4: prefix `LENGTH` of a new node's IPv4 pod CIDR (default 24)
	// +min: 8
	// +max: 29
	MaskSizeIPv4 int `json:"maskSizeIPv4,omitempty"`

	// --node-cidr-mask-size-ipv6: prefix `LENGTH` of a new node's IPv6 pod CIDR (default 64)
	// +min: 32
	// +max: 125
	MaskSizeIPv6 int `json:"maskSizeIPv6,omitempty"`
}

// APIServer is the address at which nodes reach the API server directly, since Services depend on
// the agents. Without one, they use the Service "kubernetes", which requires kube-proxy.
type APIServer struct {
	// --api-server: `HOST:PORT` at which nodes reach the API server (default in cni mode: detected)
	// +doc: Direct address of the API server. Without kube-proxy, the chart and its setup Job require it
	// +schema: optional(`[A-Za-z0-9.:-]+`)
	Host string `json:"host,omitempty"`

	// +doc: Port at that address
	// +chart: "6443"
	// +schema: portOrText
	Port string `json:"port,omitempty"`
}

// CNI has the container runtime's directories.
type CNI struct {
	// --cni-bin-dir: CNI plugin `DIRECTORY` (default: detected, or /opt/cni/bin)
	// +doc: The container runtime's directory for CNI plugins. Default: /opt/cni/bin, on GKE
	//   /home/kubernetes/bin
	// +stored: cniBinDir
	// +schema: optional(DirPattern)
	BinDir string `json:"binDir,omitempty"`

	// --cni-conf-dir: CNI config `DIRECTORY` (default: detected, or /etc/cni/net.d)
	// +doc: Its directory for network configurations. Default: /etc/cni/net.d
	// +stored: cniConfDir
	// +schema: optional(DirPattern)
	ConfDir string `json:"confDir,omitempty"`
}

// Setup controls the checks before one change.
type Setup struct {
	// --check: run preflight checks
	// +stored: -
	// +default: true
	// +chart: true
	Check *bool `json:"check,omitempty"`

	// --skip-virtual-nodes: accept Fargate and virtual kubelet nodes, whose pods stay outside the mesh
	// +default: false
	// +stored: -
	// +chart: false
	SkipVirtualNodes bool `json:"skipVirtualNodes,omitempty"`
}

// Authority says who creates the CA of a Helm release.
type Authority struct {
	// +doc: Generate the CA in the Secret causeway-authority, unless that exists. Set false if another tool,
	//   such as External Secrets, creates the Secret later; pods then wait for it
	// +stored: -
	// +chart: true
	Generate *bool `json:"generate,omitempty"`
}

// ParseAPIServer parses HOST:PORT. It keeps an invalid text as the host, which [Options.Check] rejects.
func ParseAPIServer(text string) APIServer {
	host, port, err := net.SplitHostPort(text)
	if err != nil || host == "" || port == "" {
		return APIServer{Host: text}
	}
	return APIServer{Host: host, Port: port}
}

// String returns HOST:PORT, or "" if there is no address.
func (a APIServer) String() string {
	if a.Port == "" {
		return a.Host
	}
	return net.JoinHostPort(a.Host, a.Port)
}

// SecretNames is a list of names, whose JSON is that of a pod's imagePullSecrets.
type SecretNames []string

// MarshalJSON implements [json.Marshaler].
func (s SecretNames) MarshalJSON() ([]byte, error) {
	var references []corev1.LocalObjectReference
	for _, name := range s {
		references = append(references, corev1.LocalObjectReference{Name: name})
	}
	return json.Marshal(references)
}

// UnmarshalJSON implements [json.Unmarshaler].
func (s *SecretNames) UnmarshalJSON(text []byte) error {
	var references []corev1.LocalObjectReference
	if err := json.Unmarshal(text, &references); err != nil {
		return err
	}

	*s = nil
	for _, reference := range references {
		if reference.Name != "" {
			*s = append(*s, reference.Name)
		}
	}
	return nil
}

func (o *Options) NodePools() nodecidrs.Pools {
	n := o.NodeCIDRs
	return nodecidrs.Pools{CIDRs: o.PodCIDRs, MaskSizeIPv4: n.MaskSizeIPv4, MaskSizeIPv6: n.MaskSizeIPv6}
}

func validateNodeCIDRs(o *Options) error {
	switch {
	case o.NodeCIDRs == NodeCIDRs{}:
		return nil
	case !o.NodeCIDRs.Allocate:
		return fmt.Errorf("%s and %s require %s",
			helmvalues.Name("node-cidr-mask-size-ipv4"), helmvalues.Name("node-cidr-mask-size-ipv6"),
			helmvalues.Setting("allocate-node-cidrs", true))
	case o.Mode != ModeCNI:
		return fmt.Errorf("%s requires %s: otherwise another plugin assigns the pods' IPs",
			helmvalues.Setting("allocate-node-cidrs", true), helmvalues.Setting("mode", ModeCNI))
	}
	return o.NodePools().Check()
}
