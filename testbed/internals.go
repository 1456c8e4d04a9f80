package testbed

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/lb"
	"causeway/testbed/internal/kubeapi"
	"causeway/testbed/internal/plan"
)

// Internals gives the tests in testbed/e2e access to a bed's files, namespaces
// and processes. It is not API: its methods may change in any release.
func (b *Bed) Internals() internals { return internals{b} }

type internals struct{ b *Bed }

// Files.
func (i internals) Path(parts ...string) string          { return i.b.path(parts...) }
func (i internals) Binary() string                       { return i.b.binary() }
func (i internals) PKI(c string) string                  { return i.b.pki(c) }
func (i internals) BPFFS(c, n string) string             { return i.b.bpffs(c, n) }
func (i internals) GossipKey(c, n string) string         { return i.b.gossipKey(c, n) }
func (i internals) AgentConfig(c, n string) string       { return i.b.agentConfig(c, n) }
func (i internals) CNI(c, n, name string) string         { return i.b.kube().cni(c, n, name) }
func (i internals) KubernetesPKI(c, name string) string  { return i.b.kube().kubernetesPKI(c, name) }
func (i internals) AdminKubeconfig(c string) string      { return i.b.kube().adminKubeconfig(c) }
func (i internals) AgentKubeconfig(c, n string) string   { return i.b.kube().agentKubeconfig(c, n) }
func (i internals) KubeletKubeconfig(c, n string) string { return i.b.kube().kubeletKubeconfig(c, n) }
func (i internals) KubeletCert(c, n string) string       { return i.b.kube().kubeletCert(c, n) }

// Network namespaces.
func (i internals) UnderlayNS() string         { return i.b.underlayNS() }
func (i internals) WorldNS() string            { return i.b.worldNS() }
func (i internals) KVStoreNS(c string) string  { return i.b.kvstoreNS(c) }
func (i internals) NodeNS(c, n string) string  { return i.b.nodeNS(c, n) }
func (i internals) PodNS(c, pod string) string { return i.b.podNS(c, pod) }
func (i internals) ListNS() ([]string, error)  { return i.b.listNS() }

func (i internals) DialIn(ctx context.Context, ns, network, address string) (net.Conn, error) {
	return dialIn(ctx, ns, network, address)
}

// Dialer returns the dialer of the load generator.
func (internals) Dialer(o LoadOptions) *net.Dialer { return o.dialer() }

// Uplink recreates the interface between a node and the underlay.
func (i internals) Uplink(c string, n NodeState) error {
	return i.b.underlay().uplink(i.b.nodeNS(c, n.Name), plan.BridgeName, portName(c, n.Name), n.addresses()...)
}

func (i internals) Update(ctx context.Context, change func(*State) error) error {
	return i.b.store.update(ctx, change)
}

// ExposeService gives a Service node ports and external IPs without Kubernetes.
func (i internals) ExposeService(ctx context.Context, c *ClusterState, name lb.Name, ips ...netip.Addr) error {
	return i.b.kvstores.exposeService(ctx, c, name, ips...)
}

// LaunchAgent starts an agent and does not wait for it to be ready.
func (i internals) LaunchAgent(ctx context.Context, s *State, c, n string) (*Process, error) {
	return i.b.agents.launchAgent(ctx, s, c, n)
}

// Spawn starts a process in a cgroup of the bed, so that it ends with the bed.
func (internals) Spawn(cgroup, log string, files []*os.File, argv ...string) error {
	_, err := spawn(spec{argv: argv, env: os.Environ(), cgroup: cgroup, log: log, files: files})
	return err
}

func (i internals) WireGuardName(c identity.ClusterID, node string) string {
	return i.b.wireGuardName(c, nodeNumber(node))
}

func (internals) WireGuardProcesses(s *State, c, n string) ([]*Process, error) {
	return s.wireGuardProcesses(c, n)
}

func (i internals) MeasureScale(ctx context.Context, c string, o ScaleOptions) (*ScaleResult, error) {
	return scaleBench{i.b}.measureScale(ctx, c, o)
}

// KubernetesAPI returns an administrator's client for a cluster's API server.
func (i internals) KubernetesAPI(c *ClusterState) (*kubeapi.Client, error) {
	return i.b.controlPlanes.kubernetesAPI(c)
}

// KVStoreHTTP returns a client for the HTTP endpoints of a cluster's etcd, and its URL.
func (i internals) KVStoreHTTP(c *ClusterState) (*http.Client, string, error) {
	client, err := i.b.kvstores.kvstoreHTTP(c)
	return client, "https://" + plan.KVStoreEndpoint(c.KVStore.Address), err
}

// ExtraNode returns the addresses of node n, for a machine that a test adds to
// a cluster, and the address of the cluster's DNS.
func (internals) ExtraNode(c *ClusterState, name string, n int) (NodeState, netip.Addr) {
	return NodeState{
		Name: name, Address: UnderlayIPv4.nodeAddress(c.ID, n), PodCIDRs: plan.NodePodCIDRs(c.cidrsID(), n),
	}, c.dnsAddress()
}

// CertifyNode issues the Kubernetes credentials of such a machine.
func (i internals) CertifyNode(c *ClusterState, n *NodeState) error {
	file := i.b.kube().kubernetesPKI(c.Name, kubernetesCA)
	ca, err := pki.ReadAuthority(file+".crt", file+".key")
	if err != nil {
		return err
	}
	return kubeIssuer{i.b.kube()}.certifyNode(c, n, ca, time.Now())
}

// BuildKubernetesCommands builds commands of the bed's Kubernetes version.
func (internals) BuildKubernetesCommands(ctx context.Context, dir string, packages ...string) error {
	build, err := newKubernetesBuild(progress(nil))
	if err != nil {
		return err
	}
	version, err := build.goOutput(ctx, "list", "-m", "-f", "{{.Version}}", "k8s.io/kubernetes")
	if err != nil {
		return err
	}
	_, err = build.goOutput(ctx, slices.Concat([]string{"build", "-o", dir + "/"}, build.flags(version), packages)...)
	return err
}

// Stage prepares the bed for any number of scenarios with the same setup. Their
// deadlines are multiplied by slack.
func (i internals) Stage(ctx context.Context, setup Setup, slack int) (stage, error) {
	w, err := newBedWorld(ctx, i.b, setup)
	if err == nil {
		w.timeScale = slack
	}
	return stage{w}, err
}

type stage struct{ w *bedWorld }

// Run runs a scenario. Its error includes the agents' warnings.
func (s stage) Run(ctx context.Context, scenario *Scenario, report func(ScenarioEvent)) error {
	began := time.Now()
	scenario.timeScale = s.w.timeScale
	if err := scenario.run(ctx, s.w, report); err != nil {
		return s.w.explain(err, began)
	}
	return nil
}

// Restore undoes a scenario's faults and waits until the mesh is healthy.
func (s stage) Restore(ctx context.Context, scenario *Scenario) error {
	return s.w.restore(ctx, scenario)
}

// Down removes the bed.
func (s stage) Down(ctx context.Context) error {
	return errors.Join(s.w.close(), s.w.bed.Down(ctx))
}
