package pods

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/k8s"
)

// kubernetes knows the pods that Kubernetes has for this node: a k8s.Source.
type kubernetes interface {
	// PodLabels returns a pod's identity labels. It waits until the pod is known,
	// with a matching UID if uid is non-empty. If ctx is done first, the error
	// describes what is missing.
	PodLabels(ctx context.Context, namespace, name, uid string) (identity.Labels, error)
	// RunningPods returns the running pods that do not use the host network, and
	// a channel that is closed when the list may have changed.
	RunningPods() ([]k8s.RunningPod, <-chan struct{})
	// PodsListed returns a channel that is closed after the initial pod list.
	PodsListed() <-chan struct{}
}

// podPatience is how long a request waits for the API server's word on its pod. A
// CNI plugin asks again.
const podPatience = 5 * time.Second

// containerID is what the CNI specification allows for CNI_CONTAINERID, within bounds.
var containerID = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[A-Za-z0-9][-A-Za-z0-9_.]{0,255}$`) })

// checkSandbox refuses what a pod of Kubernetes cannot be asked for with.
func checkSandbox(req api.EndpointRequest) error {
	switch {
	case !containerID().MatchString(req.Sandbox):
		return api.Invalid("sandbox %q: want a container ID of 1 to 256 letters, digits, \"-\", \"_\" or \".\"", req.Sandbox)
	case len(req.Labels) > 0:
		return api.Invalid("endpoint %s/%s has both labels and a sandbox: a Kubernetes pod's labels come from the API server", req.Namespace, req.Name)
	case req.State != "" && req.State != identity.EndpointReady:
		return api.Invalid("state %q cannot be set with a sandbox: a Kubernetes pod's readiness comes from EndpointSlices", req.State)
	}
	return nil
}

// noKubernetes says why there are no pods of Kubernetes.
const noKubernetes = "this node's agent is not connected to Kubernetes and cannot look up pod labels; set kubernetes.kubeconfig or kubernetes.inCluster in its configuration"

// whyNoSandboxes says why no pod of Kubernetes could be added now; empty if one could.
func (p *Pods) whyNoSandboxes() string {
	if p.cfg.Kubernetes == nil {
		return noKubernetes
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cfg.Node.Chained {
		return "" // addresses are the other plugin's to give
	}
	if err := p.pools.next(new(identity.Endpoint)); err != nil {
		return err.Error()
	}
	return ""
}

// addSandbox connects a pod that a container runtime has made a sandbox for, and
// that gets its link and addresses here. The same sandbox again gets the same
// answer.
func (p *Pods) addSandbox(ctx context.Context, ep identity.Endpoint) (identity.Endpoint, error) {
	old, err := p.former(ep)
	switch {
	case err != nil:
		return ep, err
	case old.Sandbox == ep.Sandbox:
		return p.addAgain(ctx, old, ep)
	}
	if ep, err = p.succeed(ctx, old, ep); err != nil {
		return ep, err
	}
	return p.connectLabelled(ctx, ep, p.makeLink)
}

// former returns the pod of Kubernetes that has the name of another one, which
// may be the same; a zero one if there is none.
func (p *Pods) former(ep identity.Endpoint) (identity.Endpoint, error) {
	if p.cfg.Kubernetes == nil {
		return ep, api.Unsupported("pod %s: %s", ep.ID(), noKubernetes)
	}
	old, had := p.get(ep.ID())
	if had && old.Sandbox == "" {
		return ep, api.Conflict("endpoint %s already exists and is not a Kubernetes pod: it was added through the agent API and must be deleted first", ep.ID())
	}
	return old, nil
}

// succeed returns a pod with its labels, and takes away what had its name before.
// That is a pod that is gone: there is one of a name at a time.
func (p *Pods) succeed(ctx context.Context, old, ep identity.Endpoint) (identity.Endpoint, error) {
	if err := checkNetNS(ep.NetNS); err != nil {
		return ep, err
	}
	labels, err := p.podLabels(ctx, ep)
	if err != nil {
		return ep, err
	}
	if old.Sandbox != "" {
		p.cfg.Log.Info("replaced a pod's sandbox", "endpoint", ep.ID(), "before", old.Sandbox, "now", ep.Sandbox)
		if err := p.deleteSandbox(ctx, old.ID(), old.Sandbox); err != nil {
			return ep, fmt.Errorf("clean up %s, sandbox %s: %w", old.ID(), old.Sandbox, err)
		}
	}
	ep.Labels = labels
	return ep, nil
}

// connectLabelled connects a pod of Kubernetes, whose labels may change meanwhile.
func (p *Pods) connectLabelled(ctx context.Context, ep identity.Endpoint, at place) (identity.Endpoint, error) {
	ep.Workload = p.workloadOf(ep)
	ep, err := p.connect(ctx, ep, at)
	if err != nil {
		return ep, err
	}
	p.catchUp(ctx, ep)
	return ep, nil
}

// catchUp relabels an endpoint whose pod's labels changed before it was there to
// be relabelled. It looks until nothing has changed since: what changes from then
// on, Relabel is called for.
func (p *Pods) catchUp(ctx context.Context, ep identity.Endpoint) {
	for said := ep.Labels; ; {
		now, err := p.podLabels(ctx, ep)
		if err != nil || maps.Equal(now, said) {
			return // without an answer the pod is gone, or about to be
		}
		p.Relabel(ep.Namespace, ep.Name, now)
		said = now
	}
}

// podLabels returns the labels of a pod of Kubernetes, within podPatience.
func (p *Pods) podLabels(ctx context.Context, ep identity.Endpoint) (identity.Labels, error) {
	ctx, cancel := context.WithTimeout(ctx, podPatience)
	defer cancel()
	labels, err := p.cfg.Kubernetes.PodLabels(ctx, ep.Namespace, ep.Name, ep.UID)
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

// addAgain is the answer to a sandbox that is connected already. Its link is made
// again if somebody has removed it.
func (p *Pods) addAgain(ctx context.Context, old, ep identity.Endpoint) (identity.Endpoint, error) {
	if old.NetNS != ep.NetNS || old.Interface != ep.Interface {
		return ep, api.Conflict("sandbox %s of pod %s is already connected, as %s in %s: a pod can have only one Causeway interface", ep.Sandbox, ep.ID(), old.Interface, old.NetNS)
	}
	ep, err := p.connectAgain(old)
	if err != nil {
		return ep, err
	}
	return ep, p.waitReady(ctx, ep)
}

func (p *Pods) connectAgain(old identity.Endpoint) (identity.Endpoint, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ep, ok := p.byID[old.ID()]
	if !ok || ep.Sandbox != old.Sandbox {
		return ep, api.Unavailable("endpoint %s was deleted concurrently", old.ID())
	}
	link, err := p.links.Create(ep)
	if err != nil {
		return ep, err
	}
	if ep.IfIndex == link.IfIndex && ep.HostMAC == link.HostMAC && ep.MAC == link.MAC {
		return ep, nil
	}
	ep = withLink(ep, link)
	return ep, p.put(ep)
}

// deleteSandbox disconnects a pod of Kubernetes if it is there and of that
// sandbox; otherwise there is nothing to do.
func (p *Pods) deleteSandbox(ctx context.Context, id, sandbox string) error {
	_, err := p.disconnect(ctx, id, func(ep identity.Endpoint) bool { return ep.Sandbox == sandbox })
	return err
}
