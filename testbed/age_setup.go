package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/testbed/internal/conngen"
	"causeway/testbed/internal/host"

	"golang.org/x/sys/unix"
)

// ageNamespace has an [Ager]'s pods, Services and policy. The client and the server
// are on the node that ages, and the remote server is on another.
const ageNamespace, ageClient, ageServer, ageRemote = "testbed-age", "age-client", "age-server", "age-remote"

// The first ports of the paths' servers.
const ageClusterIPPort, ageNodePort, ageRemoteNodePort, ageExternalPort = 32600, 32630, 32660, 32690

const agePolicy = `{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: age}, spec: {
  endpointSelector: {},
  ingress: [{fromEntities: [all], toPorts: [{ports: [{port: "53"}, %[1]s]}]}],
  egress: [
    {toEntities: [all], toPorts: [{ports: [%[1]s]}]},
    {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*.%[2]s"}]}}]},
    {toFQDNs: [{matchPattern: "*.%[2]s"}]}]}}`

// Ager fills a node's connection tables with finished connections, as weeks of use
// would. The machine of the cluster's etcd serves as the external host.
//
// Connections with several packets last longer than a jiffy, because an LRU map first
// evicts the entries that were never looked up again. With tables of the default size, the
// changing DNS answers exceed the client's share of fqdn-addresses, which status reports.
// Node ports are written to etcd as an exporter would, and omitted in chained mode.
type Ager struct {
	bed      *Bed
	cluster  *ClusterState
	node     *NodeState
	agent    *api.Client
	lock     *host.FileLock
	paths    []*agingPath
	capacity int
}

// NewAger creates the pods, Services and policy for aging a node, in place of any
// earlier ones. A cluster has one Ager at a time. The caller must close it.
func (b *Bed) NewAger(ctx context.Context, node identity.NodeName) (*Ager, error) {
	s, err := b.readState()
	if err != nil {
		return nil, err
	}
	if s.hasKubernetes() {
		return nil, errors.New("nodes of Kubernetes clusters cannot be aged: start the test-bed without --kubernetes")
	}
	a := &Ager{bed: b, capacity: assumedCapacity}
	if a.cluster, err = s.cluster(node.Cluster); err != nil {
		return nil, err
	}
	if a.node, err = s.node(node.Cluster, node.Node); err != nil {
		return nil, err
	}
	lockCtx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if a.lock, err = host.LockFile(lockCtx, b.path(node.Cluster, "age.lock"), unix.LOCK_EX); err != nil {
		return nil, fmt.Errorf("only one command at a time can age a node of %s: %w", node.Cluster, err)
	}
	a.agent = b.client(node.Cluster, node.Node)
	if err = a.Remove(ctx); err == nil {
		if err = a.setUp(ctx); err == nil {
			return a, nil
		}
		err = errors.Join(err, a.Remove(ctx))
	}
	a.Close()
	return nil, fmt.Errorf("preparing to age %s/%s: %w", node.Cluster, node.Node, err)
}

// Close closes the Ager's sockets. Its objects stay unless [Ager.Remove] came first.
func (a *Ager) Close() {
	for _, path := range a.paths {
		path.Server.Close()
	}
	a.paths = nil
	a.agent.Close()
	a.lock.Unlock()
}

// Remove deletes the pods, Services and policy, even if ctx has ended.
func (a *Ager) Remove(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanTimeout)
	defer cancel()
	_, err := a.agent.DeletePolicy(ctx, "CiliumNetworkPolicy/"+ageNamespace+"/age")
	if errors.Is(err, api.ErrNoAgent) {
		return err
	}
	errs := []error{err}
	for _, port := range []uint16{ageClusterIPPort, ageNodePort, ageRemoteNodePort} {
		errs = append(errs, a.agent.DeleteService(ctx, ageNamespace, a.serviceName(port).Name))
	}
	pods, err := a.bed.Pods()
	for _, pod := range pods {
		if pod.Cluster == a.cluster.Name && pod.Namespace == ageNamespace {
			_, err := a.bed.DeletePod(ctx, pod.Cluster, pod.Name, 0)
			errs = append(errs, err)
		}
	}
	return errors.Join(append(slices.DeleteFunc(errs, isNotFound), err)...)
}

func (a *Ager) setUp(ctx context.Context) error {
	if _, err := a.runPod(ctx, ageClient, a.node.Name); err != nil {
		return err
	}
	server, err := a.runPod(ctx, ageServer, a.node.Name)
	if err != nil {
		return err
	}
	if err := a.applyPolicy(ctx); err != nil {
		return err
	}
	if err := a.addServicePaths(ctx); err != nil {
		return err
	}
	client := a.netns(ageClient)
	external := a.bed.kvstoreNS(a.cluster.Name)
	// BPF masquerades only TCP.
	path := &agingPath{name: "external-host", eighths: 8, NetNS: client, Mix: conngen.TCP}
	if err := a.add(path, external, ageExternalPort, a.cluster.KVStore.Address); err != nil {
		return err
	}
	resolver, err := conngen.ListenDNS(a.netns(ageServer))
	if err != nil {
		return err
	}
	a.paths = append(a.paths, &agingPath{name: "dns", eighths: 8,
		NetNS: client, Mix: conngen.DNS, Server: resolver, To: []netip.AddrPort{netip.AddrPortFrom(server.Address, 53)},
		// As in resolv.conf. Over its share of addresses, the pod waits for a sweep,
		// whose cost TestFQDNSweepIsBrief bounds.
		Timeout: 5 * time.Second})
	if err := a.awaitPaths(ctx); err != nil {
		return err
	}
	a.readResources(ctx)
	return nil
}

// addServicePaths adds the paths that share the NAT table.
func (a *Ager) addServicePaths(ctx context.Context) error {
	ips, err := a.applyService(ctx, ageServer, ageClusterIPPort)
	if err != nil {
		return err
	}
	packets := &agingPath{name: "cluster-ip", eighths: 8, NetNS: a.netns(ageClient), Mix: conngen.All}
	// Chained mode leaves node ports with backends in the cluster to kube-proxy.
	if err := a.add(packets, a.netns(ageServer), ageClusterIPPort, ips...); err != nil || a.cluster.Chained {
		return err
	}
	addNodePort := func(name, pod string, port uint16, eighths int) error {
		if _, err := a.applyService(ctx, pod, port); err != nil {
			return err
		}
		if err := a.bed.kvstores.exposeService(ctx, a.cluster, a.serviceName(port)); err != nil {
			return err
		}
		packets.eighths -= eighths
		generator := conngen.Generator{NetNS: a.bed.kvstoreNS(a.cluster.Name), Mix: conngen.All}
		return a.add(&agingPath{generator, name, eighths}, a.netns(pod), port, a.node.Address)
	}
	other := slices.IndexFunc(a.cluster.Nodes, func(n NodeState) bool { return n.Name != a.node.Name && n.Agent.alive() })
	if err := addNodePort("node-port", ageServer, ageNodePort, 3); err != nil || other < 0 {
		return err
	}
	if _, err := a.runPod(ctx, ageRemote, a.cluster.Nodes[other].Name); err != nil {
		return err
	}
	return addNodePort("node-port-remote", ageRemote, ageRemoteNodePort, 1)
}

// add starts a path's server in a network namespace. The client reaches it at ips.
func (a *Ager) add(path *agingPath, netns string, port uint16, ips ...netip.Addr) (err error) {
	for _, ip := range ips {
		path.To = append(path.To, netip.AddrPortFrom(ip, port))
	}
	if path.Server, err = conngen.Listen(netns, port); err == nil {
		a.paths = append(a.paths, path)
	}
	return err
}

func (a *Ager) netns(pod string) string { return a.bed.podNS(a.cluster.Name, pod) }

func (a *Ager) runPod(ctx context.Context, name, node string) (*PodStatus, error) {
	pod, err := a.bed.RunPod(ctx, PodSpec{
		Cluster: a.cluster.Name, Node: node, Namespace: ageNamespace, Name: name,
		Labels: map[string]string{"app": name}, Command: []string{"sleep", "infinity"},
	})
	if err != nil {
		return nil, err
	}
	// At this rate, sockets in TIME_WAIT would use up the ports.
	return pod, setSysctls(a.netns(name), "ipv4/tcp_max_tw_buckets=0", "ipv4/ip_local_port_range=1024 65535")
}

// serviceName includes the cluster, so that no other one adds backends.
func (a *Ager) serviceName(port uint16) lb.Name {
	return lb.Name{Namespace: ageNamespace, Name: fmt.Sprintf("age-%s-%d", a.cluster.Name, port)}
}

func (a *Ager) applyService(ctx context.Context, pod string, port uint16) (clusterIPs []netip.Addr, err error) {
	results, err := a.agent.ApplyServices(ctx, []byte(conngen.Service(ageNamespace, a.serviceName(port).Name, pod, port)))
	if err != nil {
		return nil, err
	}
	for _, text := range results[0].ClusterIPs {
		ip, err := netip.ParseAddr(text)
		if err != nil {
			return nil, err
		}
		clusterIPs = append(clusterIPs, ip)
	}
	return clusterIPs, nil
}

func (a *Ager) applyPolicy(ctx context.Context) error {
	var allowed []string
	for _, port := range []int{ageClusterIPPort, ageNodePort, ageRemoteNodePort, ageExternalPort} {
		allowed = append(allowed, fmt.Sprintf(`{port: "%d", endPort: %d}`, port, port+conngen.DeniedPorts-1))
	}
	manifest := fmt.Appendf(nil, agePolicy, strings.Join(allowed, ", "), conngen.Zone)
	_, err := a.agent.ApplyPolicies(ctx, api.PolicyFile{Manifests: manifest, Namespace: ageNamespace})
	return err
}

// awaitPaths waits until the policy is enforced and every path works.
func (a *Ager) awaitPaths(ctx context.Context) error {
	for deadline := time.Now().Add(2 * time.Minute); ; {
		status, err := a.agent.PolicyStatus(ctx)
		if err == nil && len(status.Waiting) > 0 {
			err = fmt.Errorf("the policy is not enforced: %s", strings.Join(status.Waiting, "; "))
		}
		for _, path := range a.paths {
			if err == nil {
				err = path.Check()
			}
		}
		if err == nil || time.Now().After(deadline) || !wait.Sleep(ctx, 10*host.PollInterval) {
			return err
		}
	}
}
