package pods

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"sync"
	"time"

	"causeway/identity"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// kubernetes provides this node's pods. It is implemented by k8s.Source.
type kubernetes interface {
	// PodLabels returns a pod's identity labels. It waits until the pod is known,
	// with a matching UID if uid is non-empty. If ctx is done first, the error
	// describes what is missing.
	PodLabels(ctx context.Context, namespace, name, uid string) (identity.Labels, error)
	// RunningPods returns the running pods that do not use the host network, and
	// a channel that is closed when the list may have changed.
	RunningPods() ([]watch.RunningPod, <-chan struct{})
	// HostPortPods is like RunningPods, for the pods with host ports. They may lack addresses.
	HostPortPods() ([]watch.RunningPod, <-chan struct{})
	// PodsListed returns a channel that is closed after the initial pod list.
	PodsListed() <-chan struct{}
}

// podLookupTimeout is how long a request waits for its pod to appear in the API
// server. The CNI plugin retries.
const podLookupTimeout = 5 * time.Second

// containerID matches the CNI specification's format for CNI_CONTAINERID, with
// a length limit.
var containerID = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z0-9][-A-Za-z0-9_.]{0,255}$`)
})

// sandboxes connects the Kubernetes pods that a container runtime adds.
type sandboxes struct {
	// kubernetes is nil outside Kubernetes.
	kubernetes kubernetes
	registry   *registry
	relabeler  *relabeler
	log        *slog.Logger
}

// checkSandbox validates a request for a Kubernetes pod.
func checkSandbox(req api.EndpointRequest) error {
	switch {
	case !containerID().MatchString(req.Sandbox):
		return api.Invalid("sandbox %q: want a container ID of 1 to 256 letters, digits, \"-\", \"_\" or \".\"",
			req.Sandbox)
	case len(req.Labels) > 0:
		return api.Invalid(
			"endpoint %s/%s has both labels and a sandbox: a Kubernetes pod's labels come from the API server",
			req.Namespace, req.Name)
	case req.State != "" && req.State != identity.EndpointReady:
		return api.Invalid(
			"state %q cannot be set with a sandbox: a Kubernetes pod's readiness comes from EndpointSlices", req.State)
	}
	return nil
}

// noKubernetes explains why Kubernetes pods cannot be added.
const noKubernetes = "this node's agent is not connected to Kubernetes and cannot look up pod labels; " +
	"set kubernetes.kubeconfig or kubernetes.inCluster in its configuration"

// notReadyReason explains why no pod or container can be added now, or returns "".
func (s *sandboxes) notReadyReason() string {
	if s.kubernetes == nil && s.registry.cfg.Node.Chained {
		return noKubernetes
	}
	if err := s.registry.checkFreeAddress(); err != nil {
		return err.Error()
	}
	return ""
}

// addSandbox connects a container runtime's sandbox, creating its interface and
// addresses. It is idempotent for the same sandbox.
func (s *sandboxes) addSandbox(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	old, err := s.existing(ep)
	switch {
	case err != nil:
		return ep, err
	case old.Sandbox == ep.Sandbox:
		return s.addExisting(ctx, old, ep)
	}
	if ep, err = s.replacePrevious(ctx, old, ep); err != nil {
		return ep, err
	}
	return s.connectPod(ctx, ep, s.registry.allocateLink)
}

// existing returns the existing Kubernetes pod with ep's name, which may be ep
// itself, or the zero value.
func (s *sandboxes) existing(ep identity.Endpoint) (identity.Endpoint, error) {
	if s.kubernetes == nil {
		return ep, api.Unsupported("pod %s: %s", ep.ID(), noKubernetes)
	}
	old, had := s.registry.get(ep.ID())
	if had && old.Sandbox == "" {
		return ep, api.Conflict("endpoint %s already exists and is not a Kubernetes pod: "+
			"it was added through the agent API and must be deleted first", ep.ID())
	}
	return old, nil
}

// replacePrevious returns ep with its labels, and removes the previous pod with
// that name. That pod must be gone, because names are unique at any time.
func (s *sandboxes) replacePrevious(ctx context.Context, old, ep identity.Endpoint) (identity.Endpoint, error) {
	if err := checkNetNS(ep.NetNS); err != nil {
		return ep, err
	}
	labels, err := s.podLabels(ctx, ep)
	if err != nil {
		return ep, err
	}
	if old.Sandbox != "" {
		s.log.Info("replaced a pod's sandbox", "endpoint", ep.ID(), "before", old.Sandbox, "now", ep.Sandbox)
		if err := s.registry.deleteSandbox(ctx, old.ID(), old.Sandbox); err != nil {
			return ep, fmt.Errorf("clean up %s, sandbox %s: %w", old.ID(), old.Sandbox, err)
		}
	}
	ep.Labels = labels
	return ep, nil
}

// connectPod connects a Kubernetes pod, whose labels may change meanwhile.
func (s *sandboxes) connectPod(ctx context.Context, ep identity.Endpoint, setup linkSetup) (identity.Endpoint, error) {
	ep.Workload, ep.Sidecar = workloadOf(s.kubernetes, ep), hasSidecar(s.kubernetes, ep)
	ep, err := s.registry.connect(ctx, ep, setup)
	if err != nil {
		return ep, err
	}
	s.syncLabels(ctx, ep)
	return ep, nil
}

// syncLabels applies label changes that happened before the endpoint existed. It
// repeats until the labels are stable. Later changes arrive through Relabel.
func (s *sandboxes) syncLabels(ctx context.Context, ep identity.Endpoint) {
	for last := ep.Labels; ; {
		now, err := s.podLabels(ctx, ep)
		if err != nil || maps.Equal(now, last) {
			return // an error means that the pod is gone, or about to be
		}
		s.relabeler.enqueue(ep.Namespace, ep.Name, now)
		last = now
	}
}

// podLabels returns a Kubernetes pod's labels, waiting up to podLookupTimeout.
func (s *sandboxes) podLabels(ctx context.Context, ep identity.Endpoint) (identity.Labels, error) {
	ctx, cancel := context.WithTimeout(ctx, podLookupTimeout)
	defer cancel()
	labels, err := s.kubernetes.PodLabels(ctx, ep.Namespace, ep.Name, ep.UID)
	if err != nil {
		return nil, api.Unavailable("pod %s cannot be connected yet: %w", ep.ID(), err)
	}
	labels = withNamespace(labels, ep.Namespace)
	if err := identity.CheckLabels(labels); err != nil {
		return nil, api.Invalid("pod %s: %w", ep.ID(), err)
	}
	return labels, nil
}

func withNamespace(labels identity.Labels, namespace string) identity.Labels {
	all := identity.Labels{identity.NamespaceLabel: namespace}
	maps.Copy(all, labels)
	all[identity.NamespaceLabel] = namespace
	return all
}

// addExisting handles a sandbox that is already connected. It recreates the
// interface if that was removed.
func (s *sandboxes) addExisting(ctx context.Context, old, ep identity.Endpoint) (identity.Endpoint, error) {
	if old.NetNS != ep.NetNS || old.Interface != ep.Interface {
		return ep, api.Conflict(
			"sandbox %s of pod %s is already connected, as %s in %s: a pod can have only one Causeway interface",
			ep.Sandbox, ep.ID(), old.Interface, old.NetNS)
	}
	ep, err := s.registry.recreateLink(old)
	if err != nil {
		return ep, err
	}
	return ep, s.registry.waitReady(ctx, ep)
}
