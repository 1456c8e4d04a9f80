package testbed

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"causeway/testbed/internal/plan"
)

// errNoWorld reports that the bed has no external host.
var errNoWorld = errors.New("only a test-bed with Kubernetes has an external host: start it with --kubernetes")

// Target identifies where in a test-bed to run a command.
type Target struct {
	// Cluster is empty for the underlay, and "world" for the external host. A
	// cluster without Node or Pod selects its etcd.
	Cluster string
	Node    string
	Pod     string
	// Machine selects one of the bed's [Machines] instead.
	Machine string
}

// ParseTarget reads CLUSTER/NODE, CLUSTER/pod:NAME, CLUSTER/kvstore, machine:NAME,
// "underlay" or "world".
func ParseTarget(s string) (Target, error) {
	if s == underlayName {
		return Target{}, nil
	}
	if s == worldName {
		return Target{Cluster: worldName}, nil
	}
	if name, ok := strings.CutPrefix(s, machinePrefix); ok && name != "" {
		return Target{Machine: name}, nil
	}
	n, err := ParseNode(s)
	if err != nil {
		return Target{}, fmt.Errorf("invalid place %q: use CLUSTER/NODE, CLUSTER/pod:NAME, CLUSTER/kvstore, "+
			"machine:NAME, underlay or world", s)
	}
	t := Target{Cluster: n.Cluster, Node: n.Node}
	if pod, ok := strings.CutPrefix(n.Node, "pod:"); ok {
		t.Node = ""
		t.Pod = pod
	} else if n.Node == kvstoreName {
		t.Node = ""
	}
	return t, nil
}

func (t Target) String() string {
	switch {
	case t.Machine != "":
		return machinePrefix + t.Machine
	case t.Cluster == "":
		return underlayName
	case t.Cluster == worldName:
		return worldName
	case t.Pod != "":
		return t.Cluster + "/pod:" + t.Pod
	case t.Node != "":
		return t.Cluster + "/" + t.Node
	}
	return t.Cluster + "/" + kvstoreName
}

// place is a resolved [Target].
type place struct {
	netns  string
	cgroup string
	socket string // of the node's agent, if the target is a node
	// kubeconfig of the cluster, if it has Kubernetes and the target is one of its machines.
	kubeconfig string
	// init is set on a bare machine, whose other namespaces are that process's.
	init *Process
}

// environ is the environment of commands there.
func (pl place) environ(l layout) []string {
	if pl.init != nil {
		return machineEnviron()
	}
	env := l.environ(pl.socket)
	if pl.kubeconfig == "" {
		return env
	}
	env = slices.DeleteFunc(env, func(kv string) bool { return strings.HasPrefix(kv, "KUBECONFIG=") })
	// kubectl's discovery cache must be per bed, because the next bed has the same
	// addresses.
	return append(env, "KUBECONFIG="+pl.kubeconfig, "KUBECACHEDIR="+filepath.Join(filepath.Dir(pl.kubeconfig), "cache"))
}

func (ex executor) find(s *State, t Target) (place, error) {
	switch {
	case t.Machine != "":
		return findMachine(ex.layout, s, t.Machine)
	case t.Cluster == "":
		return place{netns: ex.underlayNS(), cgroup: s.cgroup(underlayName, "exec")}, nil
	case t.Cluster == worldName:
		if !s.hasKubernetes() {
			return place{}, errNoWorld
		}
		return place{netns: ex.worldNS(), cgroup: s.worldCgroup("exec")}, nil
	case t.Pod != "":
		p, err := s.pod(t.Cluster, t.Pod)
		if err != nil {
			return place{}, err
		}
		return place{netns: ex.podNS(t.Cluster, t.Pod), cgroup: s.cgroup(plan.CgroupPod(t.Cluster, p.Node, t.Pod))}, nil
	case t.Node == vmName:
		return ex.findVM(s, t.Cluster)
	case t.Node == routerName:
		return ex.findRouter(s, t.Cluster)
	case t.Node != "":
		if _, err := s.node(t.Cluster, t.Node); err != nil {
			return place{}, err
		}
		return place{
			netns:      ex.nodeNS(t.Cluster, t.Node),
			cgroup:     s.cgroup(t.Cluster, t.Node, "exec"),
			socket:     ex.socket(t.Cluster, t.Node),
			kubeconfig: ex.kubeconfigOf(s, t.Cluster),
		}, nil
	}
	if _, err := s.cluster(t.Cluster); err != nil {
		return place{}, err
	}
	return place{
		netns:      ex.kvstoreNS(t.Cluster),
		cgroup:     s.cgroup(filepath.Join(t.Cluster, kvstoreName, "exec")),
		kubeconfig: ex.kubeconfigOf(s, t.Cluster),
	}, nil
}
