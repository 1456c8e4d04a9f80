package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/observe/api"
)

// Options configures a test-bed. Only Clusters and Nodes are required.
type Options struct {
	// Dir is the test-bed's directory. The default is [DefaultDir].
	Dir string
	// Clusters lists the cluster names. They get IDs in order, starting at 1.
	Clusters []string
	// Nodes per cluster.
	Nodes int
	// AssignIDs omits cluster IDs from the agents' configurations, so that they
	// are assigned automatically.
	AssignIDs bool
	// IDOf overrides the cluster IDs in the configurations that [Up] writes, so that
	// clusters can have the same ID. Their addresses still follow their order.
	IDOf map[string]identity.ClusterID
	// Binary is the clustermesh binary to copy and run. The default is the
	// running one.
	Binary string
	// AliasPodIPs leaves the pod CIDRs of clusters that are routed by address
	// undeclared, so that their connections get aliases.
	AliasPodIPs bool
	// BigTCP is the agents' BIG TCP mode; by default it is off.
	BigTCP api.BigTCPMode
	// MaxConnections is the agents' maps.connections, the size of each connection
	// table. The default depends on the machine.
	MaxConnections int
	// ExternalCIDR, if valid, is the agents' cluster.externalBackendCIDRs.
	ExternalCIDR netip.Prefix
	// MasqueradeBPF is the agents' masquerade.bpf, in clusters that are not chained.
	MasqueradeBPF bool
	// LogLevel overrides the agents' log level: debug, info, warn or error.
	LogLevel string
	// Underlay is the address family of the node network. The default is IPv4.
	Underlay Underlay
	// Links describes the interfaces of the node network.
	Links Links
	// Encryption is the encryption mode; by default all traffic is encrypted.
	// EncryptionOf holds per-cluster overrides.
	Encryption   identity.Encryption
	EncryptionOf map[string]identity.Encryption
	// Routing is the agents' routing mode, in clusters that are not chained.
	// Hybrid routing changes the default of Encryption to inter-cluster.
	Routing api.RoutingMode
	// DropPodIPs lists the nodes, as CLUSTER/NODE, whose untunneled pod traffic is
	// dropped from the start; see [NodePool.DropPodIPs].
	DropPodIPs []string
	// SameRanges gives all clusters the pod and service CIDRs of the first. With
	// [NetworkAWS] and [NetworkAzure], they share one subnet.
	SameRanges bool
	// NAT puts each cluster on a private network behind a router. NATOf holds
	// per-cluster overrides.
	NAT   NAT
	NATOf map[string]NAT
	// SharedNetwork lists clusters behind NAT that stay on the common underlay, so
	// that they reach each other directly.
	SharedNetwork []string
	// SameNodeAddresses gives the clusters on private networks the node addresses
	// of the first cluster.
	SameNodeAddresses bool
	// BlockUDP makes the routers drop all UDP; see [Bed.BlockUDP].
	BlockUDP bool
	// Distance is put between every two clusters before they are connected.
	// Healing restores it; [Bed.Delay] changes it.
	Distance Distance
	// Unconnected skips connecting the clusters to each other.
	Unconnected bool
	// NodeCredentials has each node join with a token and get its own etcd user. It
	// excludes Kubernetes, where "clustermesh install" does that in a Bare bed.
	NodeCredentials bool
	// SharedCredentials lists clusters that NodeCredentials does not apply to.
	SharedCredentials []string
	// Kubernetes runs a control plane in each cluster and a kubelet on each node.
	Kubernetes bool
	// Gateway installs Gateway API and runs a controller with an address pool in
	// each cluster. It requires Kubernetes, and excludes Bare.
	Gateway bool
	// GlobalDNS is the agents' section of that name. The delegation is checked only
	// if it has resolvers. With Kubernetes it requires Gateway.
	GlobalDNS agent.GlobalDNSConfig
	// NodeAPI runs a controller that agents call. It requires Kubernetes, and
	// excludes Bare.
	NodeAPI bool
	// WorkloadIdentity gives pods SVIDs that last SVIDTTL, such as "30s". With
	// Kubernetes it implies NodeAPI. It excludes Bare.
	WorkloadIdentity bool
	SVIDTTL          string
	// TLSInspection lets the controller supply policies' keys, and implies NodeAPI.
	// Clusters without Kubernetes do not need it.
	TLSInspection bool
	// NodeGrace is how long Kubernetes waits for a heartbeat before marking a
	// node and its pods not ready. Zero keeps its default of 50 s.
	NodeGrace time.Duration
	// Network selects the pod network; the default is [NetworkCNI].
	// NetworkOf holds per-cluster overrides.
	Network   Network
	NetworkOf map[string]Network
	// Bare omits Causeway's CNI plugin, etcd and agents, so that they can be
	// installed later. It requires Kubernetes.
	Bare bool
	// CiliumMesh connects the clusters with Cilium's ClusterMesh. Each must have
	// [NetworkCilium] or [NetworkCiliumKPR].
	CiliumMesh bool
	// CiliumNative selects Cilium's native routing in place of its tunnel. With
	// CiliumMesh, nodes also get static routes to the other clusters' pod CIDRs.
	CiliumNative bool
	// CiliumConfig has KEY=VALUE settings for the ConfigMap cilium-config.
	CiliumConfig []string
	// NodeDomain is appended to the names of the Node objects, which then have
	// dots, as on EKS. It requires Bare.
	NodeDomain string
	// KubernetesProgram is the binary built from testbed/thirdparty/kubernetes. If empty, it
	// is built once from the checkout that contains the working directory.
	KubernetesProgram string
	// Localities has the nodes' zones and regions, by "CLUSTER/NODE" or "CLUSTER".
	// They become Node labels with Kubernetes, and agent settings without.
	Localities map[string]identity.Locality
	// configure, if set, changes each agent's configuration.
	configure func(*agent.Config)
	// Ephemeral ties the test-bed to this process: once it exits, any other may
	// clean up. Otherwise the test-bed persists until it is torn down.
	Ephemeral bool
	// DefaultRuntime starts the agents, etcd and the controller without this
	// process's GOMAXPROCS and GOGC, so that they tune the Go runtime themselves.
	// It does not apply to pods.
	DefaultRuntime bool
	// Timeout limits [Up]. The default allows for busy machines: 2 minutes, plus
	// 1 s per node, plus 90 s with Kubernetes. Fatal errors are returned
	// immediately.
	Timeout time.Duration
	// Progress, if set, is called after each step. Calls are serialized.
	Progress func(Event)

	// toolDirs contain the programs of the clusters' networks.
	toolDirs []string
}

// Event is a completed step of [Up].
type Event struct {
	// Text describes the step.
	Text string
	// Elapsed since Up began.
	Elapsed time.Duration
}

// ErrAlreadyUp means that a test-bed is already running in the directory.
var ErrAlreadyUp = errors.New("a test-bed is already up")

// Bed is a running test-bed. It is safe for concurrent use, even by several
// processes.
type Bed struct {
	layout
	store    *stateStore
	exits    *exitCodes
	executor executor

	fabric   *fabric
	networks *podNetworking
	faults   *faultInjector

	kvstores      *kvstoreRunner
	controlPlanes *controlPlaneRunner
	kubelets      *kubeletRunner
	agents        *agentRunner
	pods          *podRunner
	supervisor    *supervisor
}

// newBed wires up a bed without touching its directory. Its components keep
// their state in the state file, because other processes use the bed too.
func newBed(l layout) *Bed {
	store := &stateStore{layout: l}
	exits := new(exitCodes)
	b := &Bed{
		layout:   l,
		store:    store,
		exits:    exits,
		executor: executor{l},
		fabric:   &fabric{layout: l, store: store, exits: exits},
		networks: &podNetworking{layout: l, store: store},
		faults:   &faultInjector{layout: l, store: store},
		kvstores: &kvstoreRunner{layout: l, store: store},
		agents:   &agentRunner{layout: l, store: store},
	}
	b.controlPlanes = &controlPlaneRunner{layout: l, store: store, executor: b.executor, networks: b.networks}
	b.kubelets = &kubeletRunner{layout: l, store: store, controlPlanes: b.controlPlanes, networks: b.networks}
	b.pods = &podRunner{layout: l, store: store, exits: exits, networks: b.networks}
	b.supervisor = &supervisor{
		layout: l, store: store, exits: exits, kvstores: b.kvstores, controlPlanes: b.controlPlanes,
		kubelets: b.kubelets, agents: b.agents, pods: b.pods,
	}
	return b
}

// Open returns the test-bed running in dir, or [ErrNoBed].
func Open(dir string) (*Bed, error) {
	l, err := newLayout(dir)
	if err != nil {
		return nil, err
	}
	b := newBed(l)
	s, err := b.readState()
	if err != nil {
		return nil, err
	}
	if s.Phase != PhaseUp {
		return nil, fmt.Errorf("the test-bed in %s is %s, not up; unless another command is still starting or stopping it, remove it with: clustermesh testbed down%s", l.dir, s.Phase, l.dirFlag())
	}
	if boot, err := bootID(); err == nil && boot != s.Boot {
		return nil, fmt.Errorf("the test-bed in %s did not survive a reboot; clean up with: clustermesh testbed down%s", l.dir, l.dirFlag())
	}
	return b, nil
}

// Dir returns the bed's directory.
func (b *Bed) Dir() string { return b.dir }

// ID returns the name prefix of the test-bed's namespaces and cgroups.
func (b *Bed) ID() string { return b.id }

// State returns the test-bed's persisted state.
func (b *Bed) State() (*State, error) { return b.readState() }

// BinDir returns the directory of the test-bed's binaries.
func (b *Bed) BinDir() string { return b.binDir() }

// Client returns a client for a node's agent. The caller must close it.
func (b *Bed) Client(cluster, node string) *api.Client { return b.client(cluster, node) }

func (l layout) client(cluster, node string) *api.Client {
	return api.NewClient(l.socket(cluster, node))
}

// PinDir returns the bpf file system of a node, where its agent pins programs and maps.
func (b *Bed) PinDir(cluster, node string) string { return b.bpffs(cluster, node) }

// AgentLog returns the path of the log of a node's agent.
func (b *Bed) AgentLog(cluster, node string) string { return b.agentLog(cluster, node) }

// Down tears the test-bed down; see [Clean].
func (b *Bed) Down(ctx context.Context) error { return Clean(ctx, b.dir) }

// exitCodes caches the exit codes of child processes, which the kernel reports
// only once.
type exitCodes struct {
	mu    sync.Mutex
	codes map[Process]int
}

// of returns the exit code of a process that has ended, if it was a child of this one.
func (e *exitCodes) of(p Process) (int, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if code, ok := e.codes[p]; ok {
		return code, true
	}
	code, ok := p.reap()
	if ok {
		if e.codes == nil {
			e.codes = map[Process]int{}
		}
		e.codes[p] = code
	}
	return code, ok
}

// marker is the file that identifies a bed's directory. It lists the external
// resources whose names lack the bed's ID.
type marker struct {
	ID string `json:"id"`
	// Dirs lists the directories created for the bed, innermost first.
	Dirs []string `json:"dirs"`
}

func (l layout) readMarker() (marker, error) {
	var m marker
	b, err := os.ReadFile(l.marker())
	if err != nil {
		return m, err
	}
	// A corrupt marker still identifies the directory.
	_ = json.Unmarshal(b, &m)
	return m, nil
}

func (l layout) writeMarker(m marker) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return writeFile(l.marker(), append(b, '\n'), 0o600)
}
