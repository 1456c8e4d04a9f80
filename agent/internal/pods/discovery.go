package pods

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// In chained mode, some pods predate Causeway's installation, or started while the
// agent or etcd was down, so no container runtime will add them. They are
// discovered while running and connected to other clusters, without a restart.

// discoveryDelay is the delay before looking for an unconnected pod's interface,
// because its container runtime may be about to add it. After a failure the
// delay doubles, up to maxDiscoveryDelay.
var discoveryDelay = time.Second // a variable for tests

const maxDiscoveryDelay = time.Minute

// recheckInterval is the interval between checks of the pods' interfaces.
const recheckInterval = 5 * time.Second

// discovery connects the running pods that no container runtime adds.
type discovery struct {
	kubernetes   kubernetes
	outsideChain bool
	registry     *registry
	sandboxes    *sandboxes
	log          *slog.Logger

	mu sync.Mutex
	// failed holds the errors of the pods that could not be connected, by
	// endpoint ID.
	failed map[string]error
}

func (d *discovery) setFailed(failed map[string]error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failed = failed
}

func (d *discovery) problems() (problems problem.List) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(d.failed)) {
		if errors.Is(d.failed[id], errNoIdentity) {
			problems = append(problems, problem.New(problem.PodNetwork,
				"pod %s runs unattached, without other clusters and without the policies that only Causeway "+
					"enforces: %v", id, d.failed[id]).
				About(problem.Pod, id))
			continue
		}
		problems = append(problems, problem.New(problem.PodNetwork,
			"pod %s is not connected to other clusters: the container runtime did not report it, and %v",
			id, d.failed[id]).
			About(problem.Pod, id))
	}
	return problems
}

// run connects running pods that no container runtime adds, and
// removes them when they are gone, until ctx is done.
func (d *discovery) run(ctx context.Context) error {
	delay := discoveryDelay
	before := map[string]bool{}
	for {
		running, changed := d.kubernetes.RunningPods()
		if err := d.removeGone(ctx, running); err != nil {
			d.log.Warn("failed to remove deleted pods; will retry", "error", err)
		}
		missing := d.registry.notConnected(running)
		due := slices.DeleteFunc(slices.Clone(missing), func(pod watch.RunningPod) bool {
			return !before[pod.UID] && !d.outsideChain
		})
		due, failed := d.withoutBlocked(ctx, due)
		blocked := len(failed)
		maps.Copy(failed, d.connectAll(ctx, due))
		d.setFailed(failed)
		before = map[string]bool{}
		for _, pod := range missing {
			before[pod.UID] = true
		}
		var again <-chan time.Time
		if len(missing) > 0 {
			again = time.After(delay)
		} else if d.outsideChain { // nothing reports a deleted or recreated interface
			again = time.After(recheckInterval)
		}
		if blocked > 0 { // They are due as soon as etcd returns.
			delay = min(2*delay, recheckInterval)
		} else if len(failed) > 0 {
			delay = min(2*delay, maxDiscoveryDelay)
		}
		select {
		case <-changed:
			delay = discoveryDelay
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// notConnected returns the pods without an endpoint. It omits terminating pods,
// which are about to lose their interface, and pods whose address an endpoint
// has, which are gone.
func (r *registry) notConnected(running []watch.RunningPod) (missing []watch.RunningPod) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pod := range running {
		_, connected := r.byID[pod.Namespace+"/"+pod.Name]
		if !connected && !pod.Ending && !hasPod(r.addressOwners(pod.Addresses)) {
			missing = append(missing, pod)
		}
	}
	return missing
}

// withoutBlocked separates the pods that cannot get an identity until etcd returns.
// Their requests would each time out, and delay the other pods.
func (d *discovery) withoutBlocked(
	ctx context.Context, pods []watch.RunningPod,
) (rest []watch.RunningPod, blocked map[string]error) {
	identities := d.registry.identities
	blocked = map[string]error{}
	return slices.DeleteFunc(pods, func(pod watch.RunningPod) bool {
		if !identities.isAway() {
			return false
		}
		ep := identity.Endpoint{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID}
		if labels, err := d.sandboxes.podLabels(ctx, ep); err != nil || !identities.wouldTimeOut(labels) {
			return false
		}
		blocked[ep.ID()] = fmt.Errorf("%w: etcd is unavailable", errNoIdentity)
		return true
	}), blocked
}

// connectAll connects pods, and returns the errors by endpoint ID.
func (d *discovery) connectAll(ctx context.Context, pods []watch.RunningPod) map[string]error {
	failed := map[string]error{}
	if len(pods) == 0 {
		return failed
	}
	var addresses []netip.Addr
	for _, pod := range pods {
		addresses = append(addresses, pod.Addresses...)
	}
	if err := evictForwarders(ctx, d.registry, addresses); err != nil {
		d.log.Warn("failed to remove a forwarder that has a pod's address", "error", err)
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
		case d.outsideChain && place.UID != "" && place.UID != pod.UID:
			// After a reboot, a pod's status has its old address for a while.
			failed[id] = fmt.Errorf("its address %s now belongs to another pod", pod.Addresses[0])
		default:
			if err := d.addDiscovered(ctx, pod, place); err != nil && ctx.Err() == nil {
				failed[id] = err
			}
		}
	}
	return failed
}

// addDiscovered connects a running pod that another plugin has set up and no
// container runtime adds.
func (d *discovery) addDiscovered(ctx context.Context, pod watch.RunningPod, at datapath.PodPlace) error {
	ep, err := checkEndpoint(api.EndpointRequest{
		Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, Sandbox: identity.FoundSandbox(pod.UID),
		NetNS: at.NetNS, Interface: at.Interface, Addresses: pod.Addresses,
	})
	if err == nil {
		err = d.registry.checkChained(ep)
	}
	if err != nil {
		return err
	}
	if ep.Labels, err = d.sandboxes.podLabels(ctx, ep); err != nil {
		return err
	}
	if ep, err = d.sandboxes.connectPod(ctx, ep, d.registry.attachIfUnused); err != nil {
		return err
	}
	d.log.Info("connected a running pod", "endpoint", ep.ID(), "addresses", joinAddresses(ep.Addresses()))
	return nil
}

// attachIfUnused is the linkSetup for a discovered pod. It fails if another
// endpoint has one of the pod's addresses, because the container runtime is
// more authoritative.
func (r *registry) attachIfUnused(ep identity.Endpoint) (identity.Endpoint, error) {
	if len(r.addressOwners(ep.Addresses())) > 0 {
		return ep, api.Conflict("an address of %s belongs to another endpoint", ep.ID())
	}
	return r.attachLink(ep)
}

// removeGone removes discovered pods whose interfaces are gone, which their
// container runtime may not report, or whose addresses have changed.
func (d *discovery) removeGone(ctx context.Context, running []watch.RunningPod) error {
	found := slices.DeleteFunc(d.registry.list(), func(ep identity.Endpoint) bool { return !ep.Found() })
	var errs []error
	for _, ep := range found {
		link, exists, err := d.registry.links.Find(ep.HostLink)
		if err == nil && (!exists || isDifferentLink(link, ep) || hasMoved(ep, running)) {
			err = d.registry.deleteSandbox(ctx, ep.ID(), ep.Sandbox)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// hasMoved reports whether Kubernetes has another pod under the endpoint's name,
// or the same pod at another address.
func hasMoved(ep identity.Endpoint, running []watch.RunningPod) bool {
	return slices.ContainsFunc(running, func(pod watch.RunningPod) bool {
		return pod.Namespace == ep.Namespace && pod.Name == ep.Name &&
			(!pod.HasUID(ep.UID) || !slices.Contains(pod.Addresses, ep.Address))
	})
}
