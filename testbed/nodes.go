package testbed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/testbed/internal/plan"

	"golang.org/x/sys/unix"

	"causeway/testbed/internal/host"
)

// NodePool adds, removes, replaces and reboots nodes, as a cloud does.
type NodePool struct{ bed *Bed }

// Nodes returns the operations on the nodes of all clusters.
func (b *Bed) Nodes() NodePool { return NodePool{b} }

// NodeOptions configures a new node's Node object, so it needs Kubernetes.
type NodeOptions struct {
	// Labels and Taints are on the Node from its creation.
	Labels map[string]string
	Taints []Taint
}

// Taint is a taint of a Kubernetes Node.
type Taint struct {
	Key    string `json:"key"`
	Value  string `json:"value,omitempty"`
	Effect string `json:"effect"`
}

// ParseTaint parses KEY[=VALUE]:EFFECT, as the kubelet's --register-with-taints.
func ParseTaint(text string) (Taint, error) {
	pair, effect, _ := strings.Cut(text, ":")
	key, value, _ := strings.Cut(pair, "=")
	if key == "" || !slices.Contains([]string{"NoSchedule", "PreferNoSchedule", "NoExecute"}, effect) {
		return Taint{}, fmt.Errorf(
			"invalid taint %q: use KEY[=VALUE]:EFFECT, with NoSchedule, PreferNoSchedule or NoExecute", text)
	}
	return Taint{Key: key, Value: value, Effect: effect}, nil
}

// Add starts an empty node with a name and addresses that the cluster has never used, and
// returns its name. It waits until the kubelet has reported the node's status and the
// test-bed's agent, if any, responds. The node may not be Ready. The cluster's faults apply
// to it, whereas a node's own are removed with that node. Behind NAT, it becomes a transit
// node if fewer than two remain, which restarts the load balancer.
func (p NodePool) Add(ctx context.Context, cluster string, o NodeOptions) (name string, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout,
		fmt.Errorf("the new node did not start within %v", startTimeout))
	defer cancel()
	err = p.exclusively(ctx, func() error {
		var n NodeState
		s, c, err := p.change(ctx, cluster, func(s *State, c *ClusterState) error {
			n = s.planNode(c)
			n.Labels = o.Labels
			n.Taints = o.Taints
			return c.checkNewNode(o)
		})
		if err != nil {
			return err
		}
		if err := p.create(ctx, s, c, &n); err != nil {
			cleanCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanTimeout)
			defer cancel()
			return errors.Join(err, p.destroy(cleanCtx, s, c, &n))
		}
		name = n.Name
		return nil
	})
	if err != nil {
		return "", err
	}
	return name, p.waitReported(ctx, cluster, name)
}

func (c *ClusterState) checkNewNode(o NodeOptions) error {
	limit := MaxNodes
	switch {
	case c.Router != nil:
		limit = plan.MaxNATNodes
	case c.network().ipam != nil:
		limit = plan.MaxVPCNodes
	}
	switch {
	case c.LastNode > limit:
		return fmt.Errorf("cluster %s has used all its %d node addresses; start a new test-bed", c.Name, limit)
	case c.Kubernetes == nil && len(o.Labels)+len(o.Taints) > 0:
		return fmt.Errorf("labels and taints need Node objects: %w", errNoKubernetes)
	}
	return c.checkAPIServer()
}

// checkAPIServer fails if the cluster's Nodes cannot be created or deleted now.
func (c *ClusterState) checkAPIServer() error {
	if c.Kubernetes != nil && !c.Kubernetes.Processes[partAPIServer].alive() {
		return fmt.Errorf("the API server of cluster %s is not running; start it with: clustermesh testbed start cluster %[1]s",
			c.Name)
	}
	return nil
}

// Remove terminates a node without warning, and deletes its Node object. The
// node loses its processes, pods, kernel state and files, including hostPath
// volumes. Kubernetes deletes its Pod objects about a minute later. A cluster
// may be left without nodes.
func (p NodePool) Remove(ctx context.Context, cluster, node string) error {
	return p.exclusively(ctx, func() error {
		s, c, n, err := p.find(cluster, node)
		if err != nil {
			return err
		}
		if err := c.checkAPIServer(); err != nil {
			return err
		}
		return p.destroy(ctx, s, c, n)
	})
}

// Drain cordons a Kubernetes node and evicts its pods, apart from those of
// DaemonSets. It waits for PodDisruptionBudgets until ctx ends.
func (p NodePool) Drain(ctx context.Context, cluster, node string) error {
	_, c, n, err := p.find(cluster, node)
	if err != nil {
		return err
	}
	if c.Kubernetes == nil {
		return errNoKubernetes
	}
	err = p.bed.executor.runTool(ctx, cluster, "", "kubectl", "drain", n.objectName(),
		"--ignore-daemonsets", "--delete-emptydir-data", "--force", kubectlTimeout(ctx))
	if err != nil {
		return fmt.Errorf("draining %s/%s: %w", cluster, node, err)
	}
	return nil
}

// Replace removes a node and then adds an empty one, as a cloud does when an
// instance fails. The new node is in the same zone. It gets the old one's
// labels and taints, unless o has some.
func (p NodePool) Replace(ctx context.Context, cluster, node string, o NodeOptions) (string, error) {
	o, err := p.successor(cluster, node, o)
	if err != nil {
		return "", err
	}
	if err := p.Remove(ctx, cluster, node); err != nil {
		return "", err
	}
	return p.Add(ctx, cluster, o)
}

// Roll replaces a node as a node pool upgrade does: it adds the new node, waits
// until that is Ready, drains the old one and removes it. If it fails after the
// first step, both nodes remain, and it returns the new one's name as well.
func (p NodePool) Roll(ctx context.Context, cluster, node string, o NodeOptions) (string, error) {
	if _, c, _, err := p.find(cluster, node); err == nil && c.Kubernetes == nil {
		return "", errNoKubernetes
	}
	o, err := p.successor(cluster, node, o)
	if err != nil {
		return "", err
	}
	name, err := p.Add(ctx, cluster, o)
	if err != nil {
		return name, err
	}
	_, _, n, err := p.find(cluster, name)
	if err != nil {
		return name, err
	}
	if err := p.bed.executor.runTool(ctx, cluster, "", "kubectl", "wait", "--for=condition=Ready",
		"node/"+n.objectName(), kubectlTimeout(ctx)); err != nil {
		return name, fmt.Errorf("waiting for %s/%s to be Ready: %w", cluster, name, err)
	}
	if err := p.Drain(ctx, cluster, node); err != nil {
		return name, err
	}
	return name, p.Remove(ctx, cluster, node)
}

// successor completes the options of the node that replaces another, and checks
// that it can be added.
func (p NodePool) successor(cluster, node string, o NodeOptions) (NodeOptions, error) {
	s, c, n, err := p.find(cluster, node)
	if err != nil {
		return o, err
	}
	if c.Kubernetes != nil {
		labels := map[string]string{zoneLabel: c.zoneOf(n)}
		if len(o.Labels) == 0 {
			o.Labels = n.Labels
		}
		maps.Copy(labels, o.Labels)
		o.Labels = labels
		if len(o.Taints) == 0 {
			o.Taints = n.Taints
		}
	}
	s.planNode(c) // in this copy only
	return o, c.checkNewNode(o)
}

// Reboot cuts a node's power, unless it is down, and starts it again. Unlike
// [Bed.Kill] and [Bed.Start], it discards the node's network namespaces, cgroups,
// BPF objects and /run. The node keeps its name, addresses and other files, and
// the kernel's boot ID does not change. Pods are created anew.
func (p NodePool) Reboot(ctx context.Context, cluster, node string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout,
		fmt.Errorf("node %s/%s did not start within %v", cluster, node, startTimeout))
	defer cancel()
	var pods []PodSpec
	err := p.exclusively(ctx, func() error {
		s, c, n, err := p.find(cluster, node)
		if err != nil {
			return err
		}
		for _, pod := range s.podsOn(cluster, node) {
			pods = append(pods, PodSpec{
				Cluster: cluster, Node: node, Namespace: pod.Namespace, Name: pod.Name, Labels: pod.Labels,
				Command: pod.Command, Env: pod.Env, ReadyPort: pod.ReadyPort,
			})
		}
		return p.reboot(ctx, s, c, n)
	})
	if err != nil {
		return err
	}
	for _, pod := range pods {
		if _, err := p.bed.RunPod(ctx, pod); err != nil {
			return err
		}
	}
	return nil
}

// exclusively runs fn while the test-bed stays up and no other node changes.
func (p NodePool) exclusively(ctx context.Context, fn func() error) error {
	return p.bed.store.within(ctx, func(*State) error {
		lock, err := host.LockFile(ctx, p.bed.path("nodes.lock"), unix.LOCK_EX)
		if err != nil {
			return err
		}
		defer lock.Unlock()
		return fn()
	})
}

// find returns a node in a fresh copy of the state.
func (p NodePool) find(cluster, node string) (*State, *ClusterState, *NodeState, error) {
	s, err := p.bed.readState()
	if err != nil {
		return nil, nil, nil, err
	}
	n, err := s.node(cluster, node)
	if err != nil {
		return nil, nil, nil, err
	}
	c, err := s.cluster(cluster)
	return s, c, n, err
}

// change updates a cluster's stored state, and returns the result. Injected
// faults are applied again, because they depend on the nodes' ports and addresses.
func (p NodePool) change(
	ctx context.Context, cluster string, change func(*State, *ClusterState) error,
) (s *State, c *ClusterState, err error) {
	if s, err = p.bed.readState(); err != nil {
		return nil, nil, err
	}
	update := p.bed.store.update
	if len(s.Partitions)+len(s.PathMTUs)+len(s.Delays) > 0 || s.Loss > 0 {
		update = p.bed.faults.changeFaults
	}
	err = update(ctx, func(now *State) (err error) {
		s = now
		if c, err = s.cluster(cluster); err != nil {
			return err
		}
		return change(s, c)
	})
	return s, c, err
}
