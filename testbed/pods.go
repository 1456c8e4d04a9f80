package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"golang.org/x/sys/unix"
)

const (
	// readyTimeout bounds the wait for a pod's port, also on a busy machine.
	readyTimeout = time.Minute
	// earlyExit is how long a new pod's command is watched for an immediate failure.
	earlyExit = 100 * time.Millisecond
	// DefaultGrace is a pod's grace period between SIGTERM and SIGKILL.
	DefaultGrace = 5 * time.Second
)

// PodSpec describes a pod to run.
type PodSpec struct {
	Cluster string
	Node    string
	Name    string // unique in its cluster
	// Namespace defaults to "default".
	Namespace string
	Labels    map[string]string
	// ReadyPort is a TCP port that the pod must listen on before it becomes a
	// backend. If it is zero, the pod is ready immediately.
	ReadyPort uint16
	Command   []string
	// Address is the pod's address, in a network whose addresses the test-bed
	// assigns. The default is a free one.
	Address netip.Addr
	// Env is added to the environment of this process.
	Env []string
}

// PodStatus is the current status of a pod.
type PodStatus struct {
	Cluster   string `json:"cluster"`
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
	Node      string `json:"node"`
	// Address is the pod's IPv4 address, Address6 its IPv6 one.
	Address  netip.Addr        `json:"ip,omitzero"`
	Address6 netip.Addr        `json:"ip6,omitzero"`
	Labels   map[string]string `json:"labels"`
	PID      int               `json:"pid,omitempty"`
	// State is "running", "exited", or "creating".
	State string `json:"state"`
	// ExitCode is known only to the process that started the pod.
	ExitCode *int     `json:"exitCode,omitempty"`
	Command  []string `json:"command"`
	Log      string   `json:"log"`
}

func (p *PodSpec) validate() error {
	if err := validateName("pod", p.Name, maxPodName); err != nil {
		return err
	}
	if err := validateName("namespace", p.Namespace, maxPodName); err != nil {
		return err
	}
	if len(p.Command) == 0 {
		return fmt.Errorf("pod %s has no command; put it after --", p.Name)
	}
	_, err := lookPath(p.Command[0], "")
	if p.Command[0] == "clustermesh" {
		err = nil // the bed has it
	}
	return err
}

// RunPod connects a new pod to its node and starts its command. It returns when the pod has its
// address and, with a ReadyPort, listens there. If it fails, nothing of the pod is left.
func (b *Bed) RunPod(ctx context.Context, spec PodSpec) (*PodStatus, error) {
	if spec.Namespace == "" {
		spec.Namespace = "default"
	}
	if err := spec.validate(); err != nil {
		return nil, err
	}
	var status *PodStatus
	err := b.store.within(ctx, func(s *State) error {
		if err := b.pods.recordPod(ctx, &spec); err != nil {
			return err
		}
		err := b.pods.makePod(ctx, s, &spec)
		if err != nil {
			cleanCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanTimeout)
			defer cancel()
			return errors.Join(err, b.pods.removePod(cleanCtx, s, spec.Cluster, spec.Node, spec.Namespace, spec.Name))
		}
		s, err = b.readState()
		if err != nil {
			return err
		}
		p, err := s.pod(spec.Cluster, spec.Name)
		if err == nil {
			status = b.pods.podStatus(p)
		}
		return err
	})
	return status, err
}

// podRunner creates and removes the pods that run without Kubernetes.
type podRunner struct {
	layout
	store    *stateStore
	exits    *exitCodes
	networks *podNetworking
}

// recordPod reserves the pod's name before its resources are created.
func (pr *podRunner) recordPod(ctx context.Context, spec *PodSpec) error {
	return pr.store.update(ctx, func(s *State) error {
		n, err := s.node(spec.Cluster, spec.Node)
		if err != nil {
			return err
		}
		if n.Down {
			return fmt.Errorf("node %s/%s was killed; start it with: clustermesh testbed start node %[1]s/%[2]s", spec.Cluster, spec.Node)
		}
		if p, err := s.pod(spec.Cluster, spec.Name); err == nil {
			return fmt.Errorf("pod %s/%s already exists on %s; delete it with: clustermesh testbed pod delete %[1]s/%[2]s", spec.Cluster, spec.Name, p.Node)
		}
		s.Pods = append(s.Pods, PodState{
			Cluster: spec.Cluster, Name: spec.Name, Node: spec.Node, Namespace: spec.Namespace, Labels: spec.Labels,
			Command: spec.Command, Env: spec.Env, ReadyPort: spec.ReadyPort, Created: time.Now().UTC(),
		})
		return nil
	})
}

func (pr *podRunner) makePod(ctx context.Context, s *State, spec *PodSpec) error {
	ns := pr.podNS(spec.Cluster, spec.Name)
	if err := createNS(ns); err != nil {
		return err
	}
	if err := pr.copyCongestionControl(ns); err != nil {
		return err
	}
	if err := host.MakeCgroup(s.cgroup(plan.CgroupPod(spec.Cluster, spec.Node, spec.Name))); err != nil {
		return err
	}
	client := pr.client(spec.Cluster, spec.Node)
	defer client.Close()
	state := identity.EndpointReady
	if spec.ReadyPort != 0 {
		state = identity.EndpointNotReady
	}
	addresses, err := pr.networks.attachPod(ctx, s, spec)
	if err != nil {
		return fmt.Errorf("connecting pod %s/%s to %s: %w", spec.Cluster, spec.Name, spec.Node, err)
	}
	ep, err := client.AddEndpoint(ctx, api.EndpointRequest{
		Namespace: spec.Namespace, Name: spec.Name, Labels: spec.Labels, NetNS: host.NetnsPath(ns), State: state, Addresses: addresses,
	})
	if err != nil {
		return fmt.Errorf("connecting pod %s/%s to %s: %w", spec.Cluster, spec.Name, spec.Node, err)
	}
	pod := PodState{Cluster: spec.Cluster, Name: spec.Name, Node: spec.Node, Command: spec.Command, Env: spec.Env, ReadyPort: spec.ReadyPort}
	pod.Address = ep.Address
	pod.Address6 = ep.Address6
	p, err := pr.startPod(ctx, s, &pod)
	if err != nil {
		return err
	}
	if err := pr.waitPod(ctx, s, &pod, p); err != nil {
		return err
	}
	if spec.ReadyPort == 0 {
		return nil
	}
	return client.PatchEndpoint(ctx, spec.Namespace, spec.Name, api.EndpointPatch{State: identity.EndpointReady})
}

// startPod starts a pod's command in its namespace and cgroup, and records the process and the pod's addresses.
func (pr *podRunner) startPod(ctx context.Context, s *State, pod *PodState) (*Process, error) {
	p, err := spawn(spec{
		argv: pod.Command, env: append(pr.environ(""), pod.Env...), binDir: pr.binDir(),
		netns:  pr.podNS(pod.Cluster, pod.Name),
		cgroup: s.cgroup(plan.CgroupPod(pod.Cluster, pod.Node, pod.Name)),
		log:    pr.podLog(pod.Cluster, pod.Node, pod.Name),
	})
	if err != nil {
		return nil, err
	}
	return p, pr.store.update(ctx, func(s *State) error {
		rec, err := s.pod(pod.Cluster, pod.Name)
		if err == nil {
			rec.Process = p
			rec.Address = pod.Address
			rec.Address6 = pod.Address6
		}
		return err
	})
}

// waitPod waits until the pod listens on its port, or if it has none just long enough to see it fail at once.
func (pr *podRunner) waitPod(ctx context.Context, s *State, pod *PodState, p *Process) error {
	timeScale := earlyExit
	if pod.ReadyPort != 0 {
		timeScale = readyTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeScale)
	defer cancel()
	for {
		if pod.ReadyPort != 0 {
			if listening, err := listens(pr.podNS(pod.Cluster, pod.Name), pod.ReadyPort); err != nil || listening {
				return err
			}
		}
		if !p.alive() {
			if err := pr.podEnded(s, pod, p); err != nil || pod.ReadyPort == 0 {
				return err
			}
		}
		select {
		case <-ctx.Done():
			if pod.ReadyPort == 0 && errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return nil
			}
			return withLog(fmt.Errorf("pod %s/%s does not listen on port %d: %w",
				pod.Cluster, pod.Name, pod.ReadyPort, ctx.Err()), pr.podLog(pod.Cluster, pod.Node, pod.Name))
		case <-time.After(host.PollInterval / 2):
		}
	}
}

// podEnded returns the error for a pod whose command exited early. A command that
// daemonizes is healthy.
func (pr *podRunner) podEnded(s *State, pod *PodState, p *Process) error {
	code, known := pr.exits.of(*p)
	populated, err := host.CgroupPopulated(s.cgroup(plan.CgroupPod(pod.Cluster, pod.Node, pod.Name)))
	if err != nil {
		return err
	}
	if populated || (known && code == 0 && pod.ReadyPort == 0) {
		return nil
	}
	return withLog(fmt.Errorf("pod %s/%s: %s exited immediately after starting, with status %d",
		pod.Cluster, pod.Name, pod.Command[0], code), pr.podLog(pod.Cluster, pod.Node, pod.Name))
}

// DeletePod withdraws a pod as a backend, stops its processes (SIGTERM, then
// SIGKILL after grace) and removes it. If its agent is down or the withdrawal
// does not reach every node, it still removes the pod and returns a warning.
func (b *Bed) DeletePod(ctx context.Context, cluster, name string, grace time.Duration) (warning string, err error) {
	err = b.store.within(ctx, func(s *State) error {
		pod, err := s.pod(cluster, name)
		if err != nil {
			return err
		}
		client := b.client(cluster, pod.Node)
		defer client.Close()
		err = client.PatchEndpoint(ctx, pod.Namespace, name, api.EndpointPatch{State: identity.EndpointTerminating})
		switch {
		case errors.Is(err, api.ErrNoAgent):
			warning = fmt.Sprintf("agent %s/%s is not running: it will detect the pod's deletion when it starts", cluster, pod.Node)
		case err != nil && !isNotFound(err):
			return fmt.Errorf("withdrawing pod %s/%s: %w", cluster, name, err)
		case err == nil:
			if warning, err = b.pods.waitWithdrawn(ctx, s, pod); err != nil {
				return err
			}
		}
		if err := endPod(ctx, s, pod, grace); err != nil {
			return err
		}
		return b.pods.removePod(ctx, s, cluster, pod.Node, pod.Namespace, name)
	})
	return warning, err
}

// endPod gives the pod's command the grace period to exit.
func endPod(ctx context.Context, s *State, pod *PodState, grace time.Duration) error {
	if err := pod.Process.signal(unix.SIGTERM); err != nil {
		return err
	}
	graceCtx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	if pod.Process.alive() {
		_ = host.WaitEmpty(graceCtx, s.cgroup(plan.CgroupPod(pod.Cluster, pod.Node, pod.Name)))
	}
	return ctx.Err()
}

// removePod removes a pod's resources, even if it is incomplete.
func (pr *podRunner) removePod(ctx context.Context, s *State, cluster, node, namespace, name string) error {
	cgroup := s.cgroup(plan.CgroupPod(cluster, node, name))
	if err := host.KillCgroup(ctx, cgroup); err != nil {
		return err
	}
	client := pr.client(cluster, node)
	defer client.Close()
	err := client.DeleteEndpoint(ctx, namespace, name)
	if err != nil && !isNotFound(err) && !errors.Is(err, api.ErrNoAgent) {
		return fmt.Errorf("disconnecting pod %s/%s: %w", cluster, name, err)
	}
	if err := pr.networks.detachPod(ctx, s, cluster, node, namespace, name); err != nil {
		return fmt.Errorf("disconnecting pod %s/%s: %w", cluster, name, err)
	}
	if err := deleteNS(pr.podNS(cluster, name)); err != nil {
		return err
	}
	if err := host.RemoveCgroup(ctx, cgroup); err != nil {
		return err
	}
	return pr.store.update(ctx, func(s *State) error {
		if p, err := s.pod(cluster, name); err == nil && p.Process != nil {
			pr.exits.of(*p.Process)
		}
		s.removePod(cluster, name)
		return nil
	})
}

func isNotFound(err error) bool {
	var refused *api.Error
	return errors.As(err, &refused) && refused.Status == 404
}

// Pods returns all pods of the bed.
func (b *Bed) Pods() ([]PodStatus, error) {
	s, err := b.readState()
	if err != nil {
		return nil, err
	}
	return b.pods.podStatuses(s), nil
}

func (pr *podRunner) podStatuses(s *State) []PodStatus {
	pods := make([]PodStatus, 0, len(s.Pods))
	for i := range s.Pods {
		pods = append(pods, *pr.podStatus(&s.Pods[i]))
	}
	return pods
}

func (pr *podRunner) podStatus(p *PodState) *PodStatus {
	st := &PodStatus{
		Cluster: p.Cluster, Name: p.Name, Namespace: p.Namespace, Node: p.Node, Address: p.Address, Address6: p.Address6, Labels: p.Labels,
		Command: p.Command, Log: pr.podLog(p.Cluster, p.Node, p.Name), State: "creating",
	}
	if st.Labels == nil {
		st.Labels = map[string]string{}
	}
	switch {
	case p.Process.alive():
		st.PID = p.Process.PID
		st.State = "running"
	case p.Process != nil:
		st.State = "exited"
		if code, ok := pr.exits.of(*p.Process); ok {
			st.ExitCode = &code
		}
	}
	return st
}

// ParseLabels reads "a=b,c=d".
func ParseLabels(text string) (map[string]string, error) {
	labels := map[string]string{}
	for pair := range strings.SplitSeq(text, ",") {
		if pair == "" {
			continue
		}
		k, v, ok := strings.Cut(pair, "=")
		if !ok || k == "" || strings.ContainsAny(pair, " \t\n") {
			return nil, fmt.Errorf("label %q must be KEY=VALUE, without spaces", pair)
		}
		if old, dup := labels[k]; dup && old != v {
			return nil, fmt.Errorf("label %s is given twice, as %q and %q", k, old, v)
		}
		labels[k] = v
	}
	return labels, nil
}
