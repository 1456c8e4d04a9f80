package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// These are the steps of [NodePool]. The caller holds its lock. Other processes
// enter the namespace of every node in the state, so a node is recorded after
// its namespace is created, and forgotten before that is deleted.

// create makes a planned node and starts it.
func (p NodePool) create(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	b := p.bed
	if err := (builder{b}).prepareNode(s, *c, *n, s.optionsOf(c)); err != nil {
		return err
	}
	if err := p.plugIn(ctx, s, c, n); err != nil {
		return err
	}
	retarget := false
	s, c, err := p.change(ctx, c.Name, func(_ *State, c *ClusterState) error {
		c.Nodes = append(c.Nodes, *n)
		retarget = c.BalancerHost() != "" && len(c.Router.Balancer.Nodes) < 2
		if retarget {
			c.Router.Balancer.Nodes = append(c.Router.Balancer.Nodes, n.Name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := p.reroute(ctx, s, c); err != nil {
		return err
	}
	if retarget {
		if err := b.fabric.startBalancer(ctx, s, c); err != nil {
			return err
		}
	}
	if c.Kubernetes != nil {
		if err := p.register(ctx, c, n); err != nil {
			return err
		}
	}
	if !s.Bare {
		if err := b.agents.admit(ctx, c, n.Name); err != nil {
			return err
		}
	}
	return p.boot(ctx, s, c, n)
}

// optionsOf returns the options that matter to a cluster's new nodes.
func (s *State) optionsOf(c *ClusterState) *Options {
	a := s.Agents
	return &Options{
		Bare: s.Bare, Kubernetes: c.Kubernetes != nil, NodeAPI: c.Kubernetes != nil && c.Kubernetes.NodeAPI,
		NodeCredentials: c.Credentials != nil, LogLevel: a.LogLevel, BigTCP: a.BigTCP, AssignIDs: a.AssignIDs,
		WorkloadIdentity: a.WorkloadIdentity, SVIDTTL: a.SVIDTTL,
		MaxConnections: a.MaxConnections, MasqueradeBPF: a.MasqueradeBPF, AliasPodIPs: a.AliasPodIPs,
		ExternalCIDR: a.ExternalCIDR, Routing: a.Routing,
	}
}

// plugIn creates a node's network namespace with all its interfaces.
func (p NodePool) plugIn(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	b := p.bed
	ns := p.bed.nodeNS(c.Name, n.Name)
	if err := b.underlay().plug(ns, c.bridge(), portName(c.Name, n.Name), n.addresses()...); err != nil {
		return err
	}
	if err := b.copyCongestionControl(ns); err != nil {
		return err
	}
	if c.Kubernetes != nil {
		if err := b.fabric.plugIntoWorld(c, n); err != nil {
			return err
		}
	}
	if err := b.fabric.routeToInternet(ctx, c, n); err != nil {
		return err
	}
	return b.networks.connectNode(ctx, s, c, n)
}

// reroute updates the pod network and the NAT router for the cluster's nodes.
func (p NodePool) reroute(ctx context.Context, s *State, c *ClusterState) error {
	if err := p.bed.networks.routePods(ctx, s, c); err != nil || c.Router == nil {
		return err
	}
	return runNFT(ctx, p.bed.nodeNS(c.Name, routerName), c.routerRules())
}

// register gives a new node its Kubernetes credentials and objects.
func (p NodePool) register(ctx context.Context, c *ClusterState, n *NodeState) error {
	if err := (kubeIssuer{p.bed.kube()}).certifyNewNode(c, n); err != nil {
		return err
	}
	if err := p.kubectlOnObjects(ctx, c, n, "create"); err != nil || !c.Kubernetes.NodeAPI {
		return err
	}
	return p.bed.controlPlanes.issueNodeToken(ctx, c.Name, n.Name)
}

// kubectlOnObjects runs kubectl on a node's Node and its pod network's objects.
func (p NodePool) kubectlOnObjects(ctx context.Context, c *ClusterState, n *NodeState, args ...string) error {
	manifest, err := nodesManifest(c, *n)
	if err != nil {
		return err
	}
	argv := slices.Concat([]string{"kubectl"}, args, []string{"-f", "-"})
	if err := p.bed.executor.runTool(ctx, c.Name, manifest+c.networkObjects(*n), argv...); err != nil {
		return fmt.Errorf("%s the Node of %s/%s: %w", args[0], c.Name, n.Name, err)
	}
	return nil
}

// boot starts a node's agent and kubelet. The agent need not be healthy, since
// it may rightly report the nodes that are gone.
func (p NodePool) boot(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if !s.Bare {
		agent, err := p.bed.agents.launchAgent(ctx, s, c.Name, n.Name)
		if err != nil {
			return err
		}
		if err := p.bed.agents.waitAgentResponds(ctx, c.Name, n.Name, agent); err != nil {
			return err
		}
	}
	if c.Kubernetes == nil {
		return nil
	}
	return p.bed.kubelets.startKubelet(ctx, s, c, n)
}

// waitReported waits until a new node's kubelet, if any, has posted its status.
func (p NodePool) waitReported(ctx context.Context, cluster, node string) error {
	_, c, n, err := p.find(cluster, node)
	if err != nil || c.Kubernetes == nil {
		return err
	}
	client, err := p.bed.controlPlanes.kubernetesHTTP(c)
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	log := p.bed.kube().kubeletLog(cluster, node)
	return waitHealthy(ctx, "kubelet of "+cluster+"/"+node, log, n.Kubelet, func(ctx context.Context) error {
		var object struct {
			Status struct {
				NodeInfo struct{ KubeletVersion string }
			}
		}
		err := getObject(ctx, client, c, "/api/v1/nodes/"+n.objectName(), &object)
		if err == nil && object.Status.NodeInfo.KubeletVersion == "" {
			err = errors.New("it has not reported the node's status")
		}
		return err
	})
}

// destroy removes whatever exists of a node, even if create failed midway.
func (p NodePool) destroy(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if _, _, recorded, err := p.find(c.Name, n.Name); err == nil {
		if err := p.halt(ctx, s, c, recorded); err != nil {
			return err
		}
	}
	s, c, err := p.change(ctx, c.Name, func(s *State, c *ClusterState) error {
		s.forgetNode(c, n.Name)
		return nil
	})
	if err != nil {
		return err
	}
	if err := p.discardKernelState(ctx, s, c, n); err != nil {
		return err
	}
	err = errors.Join(os.RemoveAll(p.bed.path(c.Name, n.Name)), p.bed.networks.unroutePods(c, n), p.reroute(ctx, s, c))
	if c.Kubernetes != nil {
		err = errors.Join(err, p.kubectlOnObjects(ctx, c, n, "delete", "--ignore-not-found", "--wait=false"))
	}
	return err
}

// forgetNode removes a node from the state, with the faults that name it.
func (s *State) forgetNode(c *ClusterState, node string) {
	c.Nodes = slices.DeleteFunc(c.Nodes, func(n NodeState) bool { return n.Name == node })
	if c.BalancerHost() != "" {
		lb := c.Router.Balancer
		lb.Nodes = slices.DeleteFunc(lb.Nodes, func(name string) bool { return name == node })
	}
	place := c.Name + "/" + node
	s.Partitions = slices.DeleteFunc(s.Partitions, func(p Partition) bool { return p.A == place || p.B == place })
	s.PathMTUs = slices.DeleteFunc(s.PathMTUs, func(p PathMTU) bool { return p.A == place || p.B == place })
	s.Delays = slices.DeleteFunc(s.Delays, func(d Delay) bool { return d.A == place || d.B == place })
}

// reboot restarts a node with a new kernel state and an empty /run.
func (p NodePool) reboot(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if err := p.halt(ctx, s, c, n); err != nil {
		return err
	}
	if err := p.discardKernelState(ctx, s, c, n); err != nil {
		return err
	}
	for _, name := range []string{"run", "wireguard", "cilium"} {
		if dir := p.bed.kube().host(c.Name, n.Name, name); fileExists(dir) {
			if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
				return err
			}
		}
	}
	err := errors.Join(preparePinDir(c, p.bed.bpffs(c.Name, n.Name)),
		host.MakeCgroup(s.cgroup(plan.CgroupNode(c.Name, n.Name))))
	if err != nil {
		return err
	}
	if err := p.plugIn(ctx, s, c, n); err != nil {
		return err
	}
	s, c, err = p.change(ctx, c.Name, func(s *State, c *ClusterState) error {
		now, err := s.node(c.Name, n.Name)
		if err == nil {
			now.Down = false
		}
		return err
	})
	if err != nil {
		return err
	}
	if err := p.reroute(ctx, s, c); err != nil {
		return err
	}
	return p.boot(ctx, s, c, n)
}

// halt cuts a node's power, and removes its pods' namespaces and addresses.
func (p NodePool) halt(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	b := p.bed
	if !n.Down {
		if _, err := b.supervisor.powerOff(ctx, s, machines{cluster: c, nodes: []*NodeState{n}}); err != nil {
			return err
		}
	}
	s, err := b.readState() // The node leases no more addresses.
	if err != nil {
		return err
	}
	for _, pod := range s.podsOn(c.Name, n.Name) {
		if err := b.pods.removePod(ctx, s, c.Name, n.Name, pod.Namespace, pod.Name); err != nil {
			return err
		}
	}
	// The kubelet's runtime names a sandbox's directory by its ID, and its
	// namespace by the start of that.
	const shortID = 12
	sandboxes, err := os.ReadDir(b.path(c.Name, n.Name, "kubelet", "sandboxes"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, sandbox := range sandboxes {
		id := sandbox.Name()
		ns := b.podNS(c.Name, id[:min(len(id), shortID)])
		if c.network().ipam != nil {
			a := &attachment{cluster: c, node: n, Cluster: c.Name, Sandbox: id, netns: host.NetnsPath(ns)}
			if err := b.networks.detach(ctx, a); err != nil {
				return fmt.Errorf("releasing the address of pod %s on %s/%s: %w", a.Pod, c.Name, n.Name, err)
			}
		}
		if err := deleteNS(ns); err != nil {
			return err
		}
	}
	return nil
}

func (s *State) podsOn(cluster, node string) []PodState {
	return slices.DeleteFunc(slices.Clone(s.Pods), func(p PodState) bool { return p.Cluster != cluster || p.Node != node })
}

// discardKernelState removes a halted node's interfaces, network namespace,
// cgroups and BPF objects.
func (p NodePool) discardKernelState(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	b := p.bed
	// The kernel frees a namespace in the background, and a reboot needs the
	// ports' names at once.
	errs := []error{b.networks.leaveVPC(ctx, c, n), deleteLinks(b.underlayNS(), c.nodePorts(n))}
	if c.Kubernetes != nil {
		errs = append(errs, deleteLinks(b.worldNS(), c.nodePorts(n)))
	}
	cgroup := s.cgroup(plan.CgroupNode(c.Name, n.Name))
	pins := b.bpffs(c.Name, n.Name)
	errs = append(errs, host.KillCgroup(ctx, cgroup), host.RemoveCgroup(ctx, cgroup), deleteNS(b.nodeNS(c.Name, n.Name)))
	// Removing the mount point also unmounts the copies in other mount namespaces.
	errs = append(errs, unmount(ctx, pins), os.RemoveAll(pins), unmountBelow(ctx, b.kubeletDir(c.Name, n.Name)))
	sockets, err := filepath.Glob(filepath.Join(wireGuardDir, b.wireGuardName(c.ID, nodeNumber(n.Name))+"?.sock"))
	errs = append(errs, err)
	for _, socket := range sockets {
		errs = append(errs, os.Remove(socket))
	}
	return errors.Join(errs...)
}

// kubectlTimeout returns a flag that makes kubectl give up, and say why, just
// before ctx ends.
func kubectlTimeout(ctx context.Context) string {
	left := 24 * time.Hour
	if deadline, ok := ctx.Deadline(); ok {
		left = max(time.Until(deadline)-2*time.Second, time.Second)
	}
	return "--timeout=" + left.Round(time.Second).String()
}
