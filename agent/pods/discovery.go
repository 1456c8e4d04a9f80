package pods

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/agent/api"
	"causeway/datapath"
	"causeway/identity"
	"causeway/k8s"
)

// In chained mode, some pods predate Causeway's installation, so no container
// runtime will ever add them. They are discovered while running and connected
// to other clusters, without a restart.

// foundPause is the delay before looking for an unconnected pod's interface,
// because its container runtime may be about to add it. After a failure the
// delay doubles, up to foundPauseMost.
var foundPause = time.Second // a variable for tests

const foundPauseMost = time.Minute

// recheckPause is the interval between checks of the pods' interfaces.
const recheckPause = 5 * time.Second

// foundPods tracks the running pods that could not be connected. It is safe for
// concurrent use.
type foundPods struct {
	mu sync.Mutex
	// failed holds the reasons, by endpoint ID.
	failed map[string]error
}

func (f *foundPods) set(failed map[string]error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failed = failed
}

func (f *foundPods) problems() (problems []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(f.failed)) {
		problems = append(problems, fmt.Sprintf(
			"pod %s is not connected to other clusters: the container runtime did not report it, and %v",
			id, f.failed[id]))
	}
	return problems
}

// connectFound connects running pods that no container runtime adds, and
// removes them when they are gone, until ctx is done.
func (p *Pods) connectFound(ctx context.Context) error {
	if !p.cfg.Node.Chained || p.cfg.Kubernetes == nil {
		return nil
	}
	pause, before := foundPause, map[string]bool{}
	for {
		running, changed := p.cfg.Kubernetes.RunningPods()
		if err := p.forgetFound(ctx, running); err != nil {
			p.cfg.Log.Warn("failed to remove deleted pods; will retry", "error", err)
		}
		missing := p.notConnected(running)
		failed := p.connectAll(ctx, slices.DeleteFunc(slices.Clone(missing), func(pod k8s.RunningPod) bool {
			return !before[pod.UID] && !p.cfg.OutsideChain
		}))
		p.found.set(failed)
		before = map[string]bool{}
		for _, pod := range missing {
			before[pod.UID] = true
		}
		var again <-chan time.Time
		if len(missing) > 0 {
			again = time.After(pause)
		} else if p.cfg.OutsideChain { // nothing reports a deleted or recreated interface
			again = time.After(recheckPause)
		}
		if len(failed) > 0 {
			pause = min(2*pause, foundPauseMost)
		}
		select {
		case <-changed:
			pause = foundPause
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// notConnected returns the pods without an endpoint. It omits terminating pods,
// which are about to lose their interface, and pods whose address an endpoint
// has, which are gone.
func (p *Pods) notConnected(running []k8s.RunningPod) (missing []k8s.RunningPod) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pod := range running {
		_, connected := p.byID[pod.Namespace+"/"+pod.Name]
		if !connected && !pod.Ending && len(p.holders(pod.Addresses)) == 0 {
			missing = append(missing, pod)
		}
	}
	return missing
}

// connectAll connects pods, and returns the errors by endpoint ID.
func (p *Pods) connectAll(ctx context.Context, pods []k8s.RunningPod) map[string]error {
	failed := map[string]error{}
	if len(pods) == 0 {
		return failed
	}
	var addresses []netip.Addr
	for _, pod := range pods {
		addresses = append(addresses, pod.Addresses...)
	}
	places, err := datapath.FindPods(addresses)
	for _, pod := range pods {
		id := pod.Namespace + "/" + pod.Name
		place, found := places[pod.Addresses[0]]
		switch {
		case err != nil:
			failed[id] = err
		case !found:
			failed[id] = fmt.Errorf("no veth leads to its address %s; recreate the pod", pod.Addresses[0])
		case p.cfg.OutsideChain && place.UID != "" && place.UID != pod.UID:
			// After a reboot, a pod's status has its old address for a while.
			failed[id] = fmt.Errorf("its address %s now belongs to another pod", pod.Addresses[0])
		default:
			if err := p.addFound(ctx, pod, place); err != nil && ctx.Err() == nil {
				failed[id] = err
			}
		}
	}
	return failed
}

// addFound connects a running pod that another plugin has set up and no
// container runtime adds.
func (p *Pods) addFound(ctx context.Context, pod k8s.RunningPod, at datapath.PodPlace) error {
	ep, err := checkEndpoint(api.EndpointRequest{
		Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, Sandbox: identity.FoundSandbox(pod.UID),
		NetNS: at.NetNS, Interface: at.Interface, Addresses: pod.Addresses,
	})
	if err == nil {
		err = p.checkChained(ep)
	}
	if err != nil {
		return err
	}
	if ep.Labels, err = p.podLabels(ctx, ep); err != nil {
		return err
	}
	if ep, err = p.connectLabelled(ctx, ep, p.linkFound); err != nil {
		return err
	}
	p.cfg.Log.Info("connected a running pod", "endpoint", ep.ID(), "addresses", listed(ep.Addresses()))
	return nil
}

// linkFound is the place function for a discovered pod. It fails if another
// endpoint has one of the pod's addresses, because the container runtime is
// more authoritative.
func (p *Pods) linkFound(ep identity.Endpoint) (identity.Endpoint, error) {
	if len(p.holders(ep.Addresses())) > 0 {
		return ep, api.Conflict("an address of %s belongs to another endpoint", ep.ID())
	}
	return p.link(ep)
}

// forgetFound removes discovered pods whose interfaces are gone, which their
// container runtime may not report, or whose addresses have changed.
func (p *Pods) forgetFound(ctx context.Context, running []k8s.RunningPod) error {
	p.mu.Lock()
	found := slices.DeleteFunc(slices.Collect(maps.Values(p.byID)), func(ep identity.Endpoint) bool {
		return !ep.Found()
	})
	p.mu.Unlock()
	var errs []error
	for _, ep := range found {
		link, there, err := p.links.Find(ep.HostLink)
		if err == nil && (!there || isAnother(link, ep) || hasMoved(ep, running)) {
			err = p.deleteSandbox(ctx, ep.ID(), ep.Sandbox)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// hasMoved reports whether Kubernetes has another pod under the endpoint's name,
// or the same pod at another address.
func hasMoved(ep identity.Endpoint, running []k8s.RunningPod) bool {
	return slices.ContainsFunc(running, func(pod k8s.RunningPod) bool {
		return pod.Namespace == ep.Namespace && pod.Name == ep.Name &&
			(pod.UID != ep.UID || !slices.Contains(pod.Addresses, ep.Address))
	})
}
