package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"sigs.k8s.io/yaml"
)

// agentRunner configures and starts the nodes' agents.
type agentRunner struct {
	layout
	store *stateStore
}

// writeAgentConfig writes an agent's configuration. Peers are not part of it: they
// are in etcd.
func (ar *agentRunner) writeAgentConfig(s *State, c ClusterState, n NodeState, o *Options) error {
	cfg := agent.Config{
		Cluster: agent.ClusterConfig{
			Name: c.Name, ConfiguredID: c.ID,
			PodCIDRs:     c.PodCIDRs(),
			ServiceCIDRs: c.inFamilies(plan.ClusterServiceCIDRs(c.cidrsID())),
			Chained:      c.Chained,
		},
		Node:    agent.NodeConfig{Name: n.Name, Address: n.Address, OtherAddress: n.OtherAddress, PodCIDRs: n.PodCIDRs},
		KVStore: ar.kvstoreConfig(c, ar.nodePKI(c.Name, n.Name)),
		// The bed's ID is the mesh name, which keeps two beds apart.
		Gossip: agent.GossipConfig{KeyFile: ar.gossipKey(c.Name, n.Name), Mesh: ar.id},
		// The WireGuard process survives a killed agent, and exits with its node.
		Encryption: agent.EncryptionConfig{
			Mode: c.Encryption, DeviceName: ar.wireGuardName(c.ID, nodeNumber(n.Name)),
			Cgroup: s.cgroup(plan.CgroupWireGuard(c.Name, n.Name)),
		},
		// So does the L7 proxy.
		Proxy:    agent.ProxyConfig{Cgroup: s.cgroup(plan.CgroupProxy(c.Name, n.Name))},
		Socket:   ar.socket(c.Name, n.Name),
		StateDir: ar.path(c.Name, n.Name, "state"),
		BPFFS:    ar.bpffs(c.Name, n.Name),
		Cgroup:   s.cgroup(plan.CgroupNode(c.Name, n.Name)),
		LogLevel: o.LogLevel,
		BigTCP:   o.BigTCP,
	}
	if o.ExternalCIDR.IsValid() {
		cfg.Cluster.ExternalBackendCIDRs = append(cfg.Cluster.ExternalBackendCIDRs, o.ExternalCIDR)
	}
	cfg.Maps.Connections = o.MaxConnections
	cfg.Masquerade.BPF = o.MasqueradeBPF && !c.Chained
	if !c.Chained {
		cfg.Routing = o.Routing
	}
	cfg.Node.VXLANPort = c.network().vxlanPort
	if c.Network.PerPodAddresses() {
		cfg.Cluster.RouteByAddress = true
		cfg.Node.PodCIDRs = nil
		inVPC := c.Network == NetworkAWS || c.Network == NetworkAzure
		encryptsPods := o.encryptionOf(c.Name) == identity.EncryptAll
		cfg.Cluster.ExclusivePodCIDRs = encryptsPods
		switch {
		case encryptsPods && inVPC:
			cfg.Cluster.PodCIDRs = subnetPools(&c, &n, 0)
		case o.AliasPodIPs:
			cfg.Cluster.PodCIDRs = nil
		}
	}
	if o.Kubernetes {
		cfg.Kubernetes.Kubeconfig = ar.kube().agentKubeconfig(c.Name, n.Name)
	} else {
		cfg.Node.Region = n.Labels[regionLabel]
		cfg.Node.Zone = n.Labels[zoneLabel]
		cfg.Node.ZoneID = n.Labels[zoneIDLabel]
	}
	ar.configureFeatures(&cfg, o)
	c.configureNAT(&cfg, n)
	if o.configure != nil {
		o.configure(&cfg)
	}
	if id, ok := o.IDOf[c.Name]; ok {
		cfg.Cluster.ConfiguredID = id
	}
	if o.AssignIDs {
		cfg.Cluster.ConfiguredID = 0
	}
	doc, err := yaml.Marshal(cfg)
	if err != nil {
		return fmt.Errorf("writing the configuration of agent %s/%s: %w", c.Name, n.Name, err)
	}
	return writeFile(ar.agentConfig(c.Name, n.Name), doc, 0o600)
}

func (l layout) agentConfig(cluster, n string) string { return l.path(cluster, n, "agent.yaml") }

// kvstoreConfig returns the agents' etcd configuration, given a certificate directory.
func (l layout) kvstoreConfig(c ClusterState, pki string) agent.KVStoreConfig {
	return agent.KVStoreConfig{
		Endpoints: []string{"https://" + plan.KVStoreEndpoint(c.KVStore.Address)},
		CAFile:    filepath.Join(pki, caFile+".crt"),
		CertFile:  filepath.Join(pki, agentFile+".crt"),
		KeyFile:   filepath.Join(pki, agentFile+".key"),
	}
}

// installCertificate installs a node's etcd client certificate, as an administrator
// would. The agent renews it.
func (l layout) installCertificate(cluster, node string) error {
	dir := l.nodePKI(cluster, node)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, name := range []string{caFile + ".crt", agentFile + ".crt", agentFile + ".key"} {
		data, err := os.ReadFile(filepath.Join(l.pki(cluster), name))
		if err != nil {
			return fmt.Errorf("issuing the certificate of agent %s/%s: %w", cluster, node, err)
		}
		if err := writeFile(filepath.Join(dir, name), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// launchAgent starts a node's agent and records it.
func (ar *agentRunner) launchAgent(ctx context.Context, s *State, cluster, node string) (*Process, error) {
	cgroup := s.cgroup(plan.CgroupAgent(cluster, node))
	for _, dir := range []string{cgroup, s.cgroup(plan.CgroupWireGuard(cluster, node)), s.cgroup(plan.CgroupProxy(cluster, node))} {
		if err := host.MakeCgroup(dir); err != nil {
			return nil, err
		}
	}
	// A killed agent leaves a stale socket, which would look like a hung agent.
	if err := os.Remove(ar.socket(cluster, node)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	env, err := ar.agentEnviron(cluster, node)
	if err != nil {
		return nil, err
	}
	p, err := spawn(spec{
		argv: []string{ar.binary(), "agent", "--config", ar.agentConfig(cluster, node)},
		env:  env, netns: ar.nodeNS(cluster, node), cgroup: cgroup, log: ar.agentLog(cluster, node),
		mounts: ar.hostsMount(), sharedDir: ar.bpffs(cluster, node),
	})
	if err != nil {
		return nil, err
	}
	return p, ar.store.update(ctx, func(s *State) error {
		n, err := s.node(cluster, node)
		if err == nil {
			n.Agent = p
		}
		return err
	})
}

// waitAgent waits until the agent is healthy and has synced with every cluster's etcd.
func (ar *agentRunner) waitAgent(ctx context.Context, cluster, node string, p *Process, stores int) error {
	return ar.pollAgent(ctx, cluster, node, p, func(ctx context.Context, c *api.Client) string {
		return agentProblem(ctx, c, stores, true)
	})
}

// waitAgentResponds waits until the agent responds, even if it cannot reach an etcd.
func (ar *agentRunner) waitAgentResponds(ctx context.Context, cluster, node string, p *Process) error {
	return ar.pollAgent(ctx, cluster, node, p, func(ctx context.Context, c *api.Client) string {
		if _, err := c.Status(ctx); err != nil {
			return err.Error()
		}
		return ""
	})
}

// pollAgent polls an agent until it has no problem, it exits, or ctx ends.
func (ar *agentRunner) pollAgent(
	ctx context.Context, cluster, node string, p *Process, problemOf func(context.Context, *api.Client) string,
) error {
	client := ar.client(cluster, node)
	defer client.Close()
	var problem string
	for {
		now := problemOf(ctx, client)
		if now == "" {
			return nil
		}
		// A request canceled by ctx is no evidence about the agent.
		if ctx.Err() == nil || problem == "" {
			problem = now
		}
		if !p.alive() {
			return withLog(fmt.Errorf("agent %s/%s exited immediately after starting",
				cluster, node), ar.agentLog(cluster, node))
		}
		select {
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.Canceled) {
				return ctx.Err()
			}
			return withLog(fmt.Errorf("agent %s/%s is not healthy (%s): %w",
				cluster, node, problem, context.Cause(ctx)), ar.agentLog(cluster, node))
		case <-time.After(5 * host.PollInterval):
		}
	}
}

// agentProblem returns an agent's problem, or "" if it is healthy. With
// waiting, it ignores those that only the user can fix.
func agentProblem(ctx context.Context, client *api.Client, stores int, waiting bool) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	st, err := client.Status(ctx)
	switch {
	case err != nil:
		return err.Error()
	case !st.OK && !(waiting && needsUser(st)):
		return strings.Join(st.Problems, "; ")
	case len(st.Stores) < stores:
		return fmt.Sprintf("it watches the etcd of %d of %d clusters", len(st.Stores), stores)
	}
	for _, store := range st.Stores {
		if !store.Synced {
			return "it has not synced with the etcd of " + store.Cluster
		}
	}
	return ""
}

var lostData = regexp.MustCompile(`lost \d+ (entries|gateway rows)|has no gateway proxy`)

// needsUser reports whether all problems are about the configuration, or its loss.
func needsUser(st *api.Status) bool {
	for _, p := range st.ProblemDetails {
		lost := (p.ID == problem.Etcd || p.ID == problem.Gateway) && lostData.MatchString(p.Message)
		mixed := p.ID == problem.Encryption && strings.Contains(p.Message, "both nodes need encryption mode all")
		if !p.Degraded && !lost && !mixed && p.ID != problem.Withheld && p.ID != problem.Boundary {
			return false
		}
	}
	return len(st.ProblemDetails) > 0
}

// environ is the environment of the bed's processes: the bed's program first in PATH, and the socket of the node's agent, if any.
func (l layout) environ(socket string) []string {
	var env []string
	for _, kv := range os.Environ() {
		if k, _, _ := strings.Cut(kv, "="); k != "PATH" && k != api.SocketEnv && k != agent.ClockOffsetEnv {
			env = append(env, kv)
		}
	}
	env = append(env, "PATH="+l.binDir()+":"+os.Getenv("PATH"))
	if socket != "" {
		env = append(env, api.SocketEnv+"="+socket)
	}
	return env
}

// daemonEnviron returns the environment of an agent, etcd or controller. Each of
// them replaces the timer slack that it inherits.
func (s *State) daemonEnviron(env []string) []string {
	if s.DefaultRuntime {
		return host.DefaultRuntime(env)
	}
	return env
}
