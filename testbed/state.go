package testbed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed/internal/plan"

	"golang.org/x/sys/unix"

	"causeway/testbed/internal/host"
)

// stateVersion is the format of state.json. Any other version counts as corrupt,
// and can only be cleaned up.
const stateVersion = 2

// Phases of a bed.
const (
	PhaseStarting = "starting" // Up is running or was interrupted
	PhaseUp       = "up"
	PhaseStopping = "stopping" // Down is running or was interrupted
)

// State is the content of a test-bed's state.json. Resources are recorded
// before they are created.
type State struct {
	Version int       `json:"version"`
	ID      string    `json:"id"`
	Phase   string    `json:"phase"`
	Created time.Time `json:"created"`
	// Boot is the kernel's boot ID. Only a test-bed's files survive a reboot.
	Boot string `json:"boot"`
	// Owner is the process that an ephemeral bed belongs to.
	Owner *Process `json:"owner,omitempty"`
	// CgroupRoot is the bed's directory in the cgroup2 file system.
	CgroupRoot string `json:"cgroupRoot"`
	// Underlay is the address family of the network between the nodes.
	Underlay Underlay `json:"underlay"`
	// Links and Bare as in Options.
	Links    Links          `json:"links,omitzero"`
	Bare     bool           `json:"bare,omitempty"`
	Clusters []ClusterState `json:"clusters"`
	// DefaultRuntime as in Options.
	DefaultRuntime bool `json:"defaultRuntime,omitempty"`
	// Agents saves the options that configure the agents of nodes added later.
	Agents AgentOptions `json:"agents,omitzero"`
	// World lists the servers outside the clusters: the external host's and the VMs'.
	World      []*Process  `json:"world,omitempty"`
	Pods       []PodState  `json:"pods,omitempty"`
	Partitions []Partition `json:"partitions,omitempty"`
	PathMTUs   []PathMTU   `json:"pathMTUs,omitempty"`
	// Delays are in effect. InitialDelays are those of [Options.Distance].
	Delays        []Delay `json:"delays,omitempty"`
	InitialDelays []Delay `json:"initialDelays,omitempty"`
	// DelayLine is the process that applies Delays, or nil if there never were any.
	DelayLine *Process `json:"delayLine,omitempty"`
	// Leases are the pod addresses that the test-bed has assigned or reserved.
	Leases []Lease `json:"leases,omitempty"`
	// Machines are the bare machines, Sites the names of their private networks, and
	// MachineLeases the number of addresses that they have been given.
	Machines      []MachineState `json:"machines,omitempty"`
	Sites         []string       `json:"sites,omitempty"`
	MachineLeases int            `json:"machineLeases,omitempty"`
	// Loss in percent of the packets on every link of the underlay.
	Loss float64 `json:"loss,omitempty"`
}

// AgentOptions saves the [Options] of these names.
type AgentOptions struct {
	LogLevel         string          `json:"logLevel,omitempty"`
	BigTCP           api.BigTCPMode  `json:"bigTCP,omitempty"`
	Routing          api.RoutingMode `json:"routing,omitempty"`
	MaxConnections   int             `json:"maxConnections,omitempty"`
	MasqueradeBPF    bool            `json:"masqueradeBPF,omitempty"`
	AliasPodIPs      bool            `json:"aliasPodIPs,omitempty"`
	ExternalCIDR     netip.Prefix    `json:"externalCIDR,omitzero"`
	AssignIDs        bool            `json:"assignIDs,omitempty"`
	WorkloadIdentity bool            `json:"workloadIdentity,omitempty"`
	SVIDTTL          string          `json:"svidTTL,omitempty"`
	NodeDomain       string          `json:"nodeDomain,omitempty"`
}

// ClusterState is a cluster of the bed.
type ClusterState struct {
	Name    string             `json:"name"`
	ID      identity.ClusterID `json:"id"`
	KVStore KVStoreState       `json:"kvstore"`
	Nodes   []NodeState        `json:"nodes"`
	// LastNode is the highest node number so far. Numbers are not reused.
	LastNode int `json:"lastNode,omitempty"`
	// RangesOf is the cluster whose pod and service CIDRs this one reuses, or 0.
	RangesOf identity.ClusterID `json:"rangesOf,omitempty"`
	// AddressesOf is the cluster whose node addresses this one reuses, or 0.
	AddressesOf identity.ClusterID `json:"addressesOf,omitempty"`
	// Router is nil unless the cluster is behind NAT.
	Router *RouterState `json:"router,omitempty"`
	// Encryption is the configured encryption mode.
	Encryption identity.Encryption `json:"encryption"`
	// Chained means that Causeway is chained after the CNI plugins of Network.
	Chained bool    `json:"chained,omitempty"`
	Network Network `json:"network,omitempty"`
	// CiliumMesh saves [Options.CiliumMesh].
	CiliumMesh bool `json:"ciliumMesh,omitempty"`
	// CiliumNative saves [Options.CiliumNative].
	CiliumNative bool `json:"ciliumNative,omitempty"`
	// CiliumConfig saves [Options.CiliumConfig].
	CiliumConfig []string `json:"ciliumConfig,omitempty"`
	// VM is the address of a machine in the cluster's VPC subnet that is neither
	// a node nor a pod, if the cluster has such a subnet.
	VM netip.Addr `json:"vm,omitzero"`
	// Credentials is nil while the nodes share a certificate.
	Credentials *CredentialsState `json:"credentials,omitempty"`
	// Kubernetes is nil unless the cluster runs Kubernetes.
	Kubernetes *KubernetesState `json:"kubernetes,omitempty"`
}

// cidrsID is the ID from which the cluster's CIDRs derive.
func (c *ClusterState) cidrsID() identity.ClusterID { return cmp.Or(c.RangesOf, c.ID) }

// addressesID is the ID that the cluster's node addresses follow from.
func (c *ClusterState) addressesID() identity.ClusterID { return cmp.Or(c.AddressesOf, c.ID) }

// KVStoreState is a cluster's etcd.
type KVStoreState struct {
	Address netip.Addr `json:"address"`
	Process *Process   `json:"process,omitempty"`
	// Down means that the interface is down because the cluster was killed.
	Down bool `json:"down,omitempty"`
}

// NodeState is a node of a cluster.
type NodeState struct {
	Name    string     `json:"name"`
	Address netip.Addr `json:"address"`
	// Domain saves [Options.NodeDomain].
	Domain string `json:"domain,omitempty"`
	// Labels and Taints are those of [NodeOptions].
	Labels map[string]string `json:"labels,omitempty"`
	Taints []Taint           `json:"taints,omitempty"`
	// Transit marks the two transit nodes of a cluster behind NAT.
	Transit bool `json:"transit,omitempty"`
	// OtherAddress is a Kubernetes node's address in the other family.
	OtherAddress netip.Addr `json:"otherAddress,omitzero"`
	// PodCIDRs of the node: IPv4, IPv6.
	PodCIDRs []netip.Prefix `json:"podCIDRs"`
	Agent    *Process       `json:"agent,omitempty"`
	Kubelet  *Process       `json:"kubelet,omitempty"`
	// ClockOffset is how far the agent's clock is ahead of the machine's.
	ClockOffset time.Duration `json:"clockOffset,omitempty"`
	// Down means that the interface is down because the node or its cluster was
	// killed.
	Down bool `json:"down,omitempty"`
}

// objectName returns the name of the node's Node object.
func (n *NodeState) objectName() string { return strings.TrimSuffix(n.Name+"."+n.Domain, ".") }

// addresses returns the node's underlay addresses.
func (n *NodeState) addresses() []netip.Addr {
	if n.OtherAddress.IsValid() {
		return []netip.Addr{n.Address, n.OtherAddress}
	}
	return []netip.Addr{n.Address}
}

// PodState is a pod of the bed.
type PodState struct {
	Cluster   string            `json:"cluster"`
	Name      string            `json:"name"`
	Node      string            `json:"node"`
	Namespace string            `json:"namespace"`
	Labels    map[string]string `json:"labels,omitempty"`
	Address   netip.Addr        `json:"address,omitzero"`
	Address6  netip.Addr        `json:"address6,omitzero"`
	Command   []string          `json:"command"`
	Env       []string          `json:"env,omitempty"`
	ReadyPort uint16            `json:"readyPort,omitempty"`
	Created   time.Time         `json:"created"`
	Process   *Process          `json:"process,omitempty"`
}

// ErrNoBed means that the directory contains no test-bed.
var ErrNoBed = errors.New("no test-bed")

func newState(l layout, o *Options) (*State, error) {
	boot, err := bootID()
	if err != nil {
		return nil, err
	}
	s := &State{Version: stateVersion, ID: l.id, Phase: PhaseStarting, Created: time.Now().UTC(), Boot: boot, Underlay: cmp.Or(o.Underlay, UnderlayIPv4), Bare: o.Bare}
	s.Links = o.Links
	s.DefaultRuntime = o.DefaultRuntime
	s.Agents = AgentOptions{
		LogLevel: o.LogLevel, BigTCP: o.BigTCP, AssignIDs: o.AssignIDs,
		WorkloadIdentity: o.WorkloadIdentity, SVIDTTL: o.SVIDTTL, NodeDomain: o.NodeDomain,
		MaxConnections: o.MaxConnections, MasqueradeBPF: o.MasqueradeBPF, AliasPodIPs: o.AliasPodIPs,
		ExternalCIDR: o.ExternalCIDR, Routing: o.Routing,
	}
	if o.Ephemeral {
		self, err := processOf(os.Getpid())
		if err != nil {
			return nil, err
		}
		s.Owner = self
	}
	for i, name := range o.Clusters {
		c := ClusterState{Name: name, ID: identity.ClusterID(i + 1), Encryption: o.encryptionOf(name), Network: o.NetworkFor(name)}
		c.Chained = c.Network.Chained()
		c.CiliumMesh = o.CiliumMesh
		c.CiliumConfig = o.CiliumConfig
		c.CiliumNative = o.CiliumNative
		network := c.network()
		if network.ipam != nil {
			c.VM = plan.VPCMachine(c.ID)
		}
		if o.Kubernetes {
			c.Kubernetes = &KubernetesState{NodeGrace: o.NodeGrace, Gateway: o.Gateway, NodeAPI: o.hasNodeAPI(), WorkloadIdentity: o.WorkloadIdentity, SVIDTTL: o.SVIDTTL}
			c.Kubernetes.DNSZones = o.GlobalDNS.Zones
			c.Kubernetes.TLSInspection = o.TLSInspection
		}
		c.Credentials = o.credentials(name)
		if o.SameRanges {
			c.RangesOf = 1
		}
		o.planNAT(s.Underlay, &c)
		c.KVStore.Address = s.Underlay.kvstoreAddress(c.addressesID())
		for range o.Nodes {
			n := s.planNode(&c)
			n.Labels = o.localityLabels(name, n.Name)
			c.Nodes = append(c.Nodes, n)
		}
		s.Clusters = append(s.Clusters, c)
	}
	s.planDelays(o.Distance)
	return s, nil
}

// planNode takes a cluster's next node number, and returns the node with the
// addresses that follow from it.
func (s *State) planNode(c *ClusterState) NodeState {
	transit := 0
	for _, n := range c.Nodes {
		c.LastNode = max(c.LastNode, nodeNumber(n.Name))
		if n.Transit {
			transit++
		}
	}
	c.LastNode++
	number := c.LastNode
	network := c.network()
	n := NodeState{
		Name: nodeName(number), Domain: s.Agents.NodeDomain, Address: s.Underlay.nodeAddress(c.addressesID(), number),
		PodCIDRs: []netip.Prefix{}, Transit: c.Router != nil && transit < 2,
	}
	if !network.noNodeCIDR {
		n.PodCIDRs = c.inFamilies(plan.NodePodCIDRs(c.cidrsID(), number))
	}
	if c.Kubernetes != nil && !network.ipv4Only {
		n.OtherAddress = s.Underlay.other().nodeAddress(c.addressesID(), number)
	}
	return n
}

func bootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("reading the kernel's boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// readState returns ErrNoBed if there is none; any other error means a damaged file.
func (l layout) readState() (*State, error) {
	b, err := os.ReadFile(l.stateFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w in %s; bring one up with: clustermesh testbed up%s", ErrNoBed, l.dir, l.dirFlag())
	}
	if err != nil {
		return nil, err
	}
	s := new(State)
	if err := json.Unmarshal(b, s); err != nil {
		return nil, fmt.Errorf("%s is damaged (%w); take the test-bed down with: clustermesh testbed down%s", l.stateFile(), err, l.dirFlag())
	}
	if s.Version != stateVersion || s.ID != l.id {
		return nil, fmt.Errorf("%s was written by a different version (%d of %s); take the test-bed down with: clustermesh testbed down%s", l.stateFile(), s.Version, s.ID, l.dirFlag())
	}
	return s, nil
}

// dirFlag returns the flag that selects this bed in a command.
func (l layout) dirFlag() string {
	if l.id == "cw" {
		return ""
	}
	return " --dir " + l.dir
}

func (l layout) writeState(s *State) error {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	return writeFile(l.stateFile(), append(b, '\n'), 0o600)
}

// tempSuffix is the suffix of a file that is being written.
const tempSuffix = ".new"

// writeFile replaces path atomically.
func writeFile(path string, content []byte, mode os.FileMode) error {
	tmp := path + tempSuffix
	if err := os.WriteFile(tmp, content, mode); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		os.Remove(tmp)
		return err
	}
	return nil
}

// stateStore serializes access to the state file, within and between processes.
type stateStore struct {
	layout
	mu sync.Mutex
}

// update changes the stored state under its lock.
func (st *stateStore) update(ctx context.Context, change func(*State) error) error {
	// The mutex only keeps this process's own goroutines from polling for the file's lock.
	st.mu.Lock()
	defer st.mu.Unlock()
	lock, err := host.LockFile(ctx, st.path("state.lock"), unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	s, err := st.readState()
	if err != nil {
		return err
	}
	if err := change(s); err != nil {
		return err
	}
	return st.writeState(s)
}

func (s *State) cluster(name string) (*ClusterState, error) {
	for i := range s.Clusters {
		if s.Clusters[i].Name == name {
			return &s.Clusters[i], nil
		}
	}
	var names []string
	for _, c := range s.Clusters {
		names = append(names, c.Name)
	}
	return nil, fmt.Errorf("no cluster %q in this test-bed; it has %s", name, strings.Join(names, ", "))
}

func (s *State) node(cluster, node string) (*NodeState, error) {
	c, err := s.cluster(cluster)
	if err != nil {
		return nil, err
	}
	for i := range c.Nodes {
		if c.Nodes[i].Name == node {
			return &c.Nodes[i], nil
		}
	}
	return nil, fmt.Errorf("no node %q in cluster %s; it has %s", node, cluster, c.nodeNames())
}

// nodeNames lists a cluster's nodes for a message.
func (c *ClusterState) nodeNames() string {
	var names []string
	for _, n := range c.Nodes {
		names = append(names, n.Name)
	}
	if last := nodeName(len(names)); len(names) > 0 && names[len(names)-1] == last {
		return "node1 to " + last
	}
	return cmp.Or(strings.Join(names, ", "), "no nodes")
}

func (s *State) pod(cluster, name string) (*PodState, error) {
	if _, err := s.cluster(cluster); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(s.Pods, func(p PodState) bool { return p.Cluster == cluster && p.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("no pod %q in cluster %s; see: clustermesh testbed pod list", name, cluster)
	}
	return &s.Pods[i], nil
}

func (s *State) removePod(cluster, name string) {
	s.Pods = slices.DeleteFunc(s.Pods, func(p PodState) bool { return p.Cluster == cluster && p.Name == name })
}

// cgroup returns a directory of the bed's tree.
func (s *State) cgroup(parts ...string) string {
	return filepath.Join(append([]string{s.CgroupRoot}, parts...)...)
}

// within runs fn under the operation lock, so the bed stays up meanwhile.
func (st *stateStore) within(ctx context.Context, fn func(*State) error) error {
	lock, err := st.operate(ctx, false)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w in %s", ErrNoBed, st.dir)
	}
	if err != nil {
		return err
	}
	defer lock.Unlock()
	s, err := st.readState()
	if err != nil {
		return err
	}
	return fn(s)
}
