package watch

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s"
	"causeway/k8s/internal/fields"
	"causeway/k8s/servicerow"
)

// needsNetwork reports whether a pod has a network of its own, or is about to get one.
// A pod is Pending while its init containers run.
func needsNetwork(pod *corev1.Pod) bool {
	return (pod.Status.Phase == corev1.PodRunning || pod.Status.Phase == corev1.PodPending) && !pod.Spec.HostNetwork
}

// runningAddresses returns a pod's addresses while it runs in a network of its own.
func runningAddresses(pod *corev1.Pod) (addresses []netip.Addr) {
	if !needsNetwork(pod) {
		return nil
	}
	for _, ip := range pod.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil {
			addresses = append(addresses, a.Unmap())
		}
	}
	return addresses
}

// pods tracks this node's pods. Source.mu guards it.
type pods struct {
	*Source
	known map[types.NamespacedName]knownPod
	// changed is closed when a pod is added or deleted, or its labels or
	// addresses change.
	changed  chan struct{}
	onLabels func(namespace, name string, labels identity.Labels)
	// listed is closed when all pods of the node are known.
	listed chan struct{}
	// policyLabels holds the label keys that policies refer to.
	// labelsPending means that these are not known yet.
	policyLabels  map[string]bool
	labelsPending bool
}

type knownPod struct {
	object *corev1.Pod // stripped by slimPod
	uid    string      // see k8s.RuntimeUID
	labels identity.Labels
	err    error // why there are no labels
	// addresses is the result of runningAddresses. terminating means that the
	// pod is terminating.
	addresses   []netip.Addr
	terminating bool
	hostPorts   []HostPort // immutable
}

// RunningPod is a pod that runs on this node and does not use the host network.
type RunningPod struct {
	// UID is the one that the container runtime reports, also for a static pod.
	Namespace, Name, UID string
	// Addresses holds the pod's IPs. There is at least one, except in [Source.HostPortPods].
	Addresses []netip.Addr
	HostPorts []HostPort
	// Ending is true if the pod is terminating.
	Ending bool
	// MirrorUID is the UID of a static pod's mirror pod, and otherwise empty.
	MirrorUID string
}

// PodsListed returns a channel that is closed after the initial list of this
// node's pods.
func (s *Source) PodsListed() <-chan struct{} { return s.pods.listed }

// RunningPods returns this node's running pods and a channel that is closed when
// the list may have changed.
func (s *Source) RunningPods() (running []RunningPod, changed <-chan struct{}) {
	return s.podsWhere(func(pod knownPod) bool { return len(pod.addresses) > 0 })
}

// HostPortPods is like RunningPods, for the pods with host ports. Beside Cilium it includes those
// that have no IP yet, because Cilium may serve their ports before this agent learns it.
func (s *Source) HostPortPods() (pods []RunningPod, changed <-chan struct{}) {
	return s.podsWhere(func(pod knownPod) bool {
		return len(pod.hostPorts) > 0 && (len(pod.addresses) > 0 || (s.cfg.Cilium && needsNetwork(pod.object)))
	})
}

func (s *Source) podsWhere(matches func(knownPod) bool) (pods []RunningPod, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, pod := range s.pods.known {
		if matches(pod) {
			pods = append(pods, RunningPod{
				Namespace: key.Namespace, Name: key.Name, UID: pod.uid, Addresses: pod.addresses,
				HostPorts: pod.hostPorts, Ending: pod.terminating, MirrorUID: k8s.MirrorUID(pod.object),
			})
		}
	}
	return pods, s.pods.changed
}

// HostPortsOf returns the host ports of a pod on this node, even before its status has an IP.
func (s *Source) HostPortsOf(namespace, name, uid string) []HostPort {
	s.mu.Lock()
	defer s.mu.Unlock()

	pod, known := s.pods.known[types.NamespacedName{Namespace: namespace, Name: name}]
	if !known || !k8s.HasUID(pod.object, uid) {
		return nil
	}
	return pod.hostPorts
}

// PodsChanged returns the channel of [Source.RunningPods].
func (s *Source) PodsChanged() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pods.changed
}

func newPods(s *Source) *pods {
	return &pods{
		Source: s, known: map[types.NamespacedName]knownPod{}, changed: make(chan struct{}),
		listed: make(chan struct{}),
	}
}

// OnPodLabels registers f to be called when a pod on this node is first seen and
// when its labels, owner or sidecar change. Call it before Run. f must not block.
func (s *Source) OnPodLabels(f func(namespace, name string, labels identity.Labels)) {
	s.pods.onLabels = f
}

// PodLabels returns the identity labels of a pod on this node: its namespace and
// its labels, except those that vary within a workload. It waits until ctx is
// done or the pod is known, with a matching UID if uid is non-empty. It rejects
// labels that fail identity.CheckLabels.
func (s *Source) PodLabels(ctx context.Context, namespace, name, uid string) (identity.Labels, error) {
	key := types.NamespacedName{Namespace: namespace, Name: name}
	for {
		s.mu.Lock()
		pod, ok := s.pods.known[key]
		changed := s.pods.changed
		held := s.pods.labelsPending
		s.mu.Unlock()
		switch {
		case held:
		case ok && uid != "" && !k8s.HasUID(pod.object, uid): // another pod with the same name
		case ok && pod.err != nil:
			return nil, fmt.Errorf("pod %s: %w", key, pod.err)
		case ok:
			return maps.Clone(pod.labels), nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			if ok && held {
				return nil, fmt.Errorf("network policies have not been read yet: %w", ctx.Err())
			}
			return nil, s.unknownPod(key, uid, ok, ctx.Err())
		}
	}
}

// unknownPod returns an error that explains why a pod's labels are unknown.
func (s *Source) unknownPod(key types.NamespacedName, uid string, other bool, err error) error {
	var why []string
	if uid != "" {
		why = append(why, "UID "+uid)
	}
	if k8s.IsStaticUID(uid) {
		why = append(why, "a static pod needs its mirror pod: if that does not appear, see the kubelet's log")
	} else if other {
		why = append(why, "another pod with that name exists")
	}
	if status := s.Status(); !status.Connected {
		why = append(why, "the API server is not responding: "+status.LastError)
	}
	text := ""
	if len(why) > 0 {
		text = " (" + strings.Join(why, "; ") + ")"
	}
	return fmt.Errorf("pod %s%s is not known to be on node %s: %w", key, text, s.cfg.Node, err)
}

func (p *pods) all(_ statedb.WriteTxn, objects []*corev1.Pod) error {
	gone := maps.Clone(p.known)
	for _, object := range objects {
		delete(gone, types.NamespacedName{Namespace: object.Namespace, Name: object.Name})
		if err := p.put(nil, object); err != nil {
			return err
		}
	}
	for key := range gone {
		p.forget(key)
	}
	if !wait.IsClosed(p.listed) {
		close(p.listed)
	}
	p.redirects.podsChanged()
	return nil
}

func (p *pods) forget(key types.NamespacedName) {
	delete(p.known, key)
	p.redirects.podsChanged()
	p.notify()
}

func (p *pods) notify() {
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *pods) put(_ statedb.WriteTxn, object *corev1.Pod) error {
	key := types.NamespacedName{Namespace: object.Namespace, Name: object.Name}
	slimPod(object)
	labels, err := podLabels(object, p.policyLabels)
	ports, skipped := hostPorts(object, p.cfg.Cilium)
	now := knownPod{
		object: object, uid: k8s.RuntimeUID(object), labels: labels, err: err, addresses: runningAddresses(object),
		terminating: object.DeletionTimestamp != nil, hostPorts: ports,
	}
	old, had := p.known[key]
	same := had && old.uid == now.uid && old.err == nil && err == nil && maps.Equal(old.labels, labels) &&
		workloadOf(old.object) == workloadOf(object) && maps.Equal(old.object.Annotations, object.Annotations)
	p.known[key] = now
	p.redirects.podsChanged()
	if same && slices.Equal(old.addresses, now.addresses) && old.terminating == now.terminating &&
		needsNetwork(old.object) == needsNetwork(object) {
		return nil
	}
	p.notify()
	of := corev1.ObjectReference{
		APIVersion: "v1", Kind: "Pod", Namespace: object.Namespace, Name: object.Name, UID: object.UID,
	}
	if value, set := object.Annotations[AnnotationSidecar]; set && value != "true" && value != "false" {
		p.events.record(of, EventWarning, servicerow.ReasonInvalidAnnotation, fmt.Sprintf(
			"annotation %s has the value %.80q; allowed values are true, false", AnnotationSidecar, value), time.Now())
	}
	if !had || old.uid != now.uid {
		for _, message := range skipped {
			if !p.cfg.Chained { // otherwise the primary plugin serves host ports
				p.events.record(of, EventWarning, servicerow.ReasonUnsupported, message, time.Now())
			}
		}
	}
	switch {
	case same, p.labelsPending:
	case err != nil:
		p.cfg.Log.Warn("a pod's labels are not valid for an identity", "pod", key, "reason", err)
	case p.onLabels != nil:
		p.onLabels(key.Namespace, key.Name, maps.Clone(labels))
	}
	return nil
}

// HostPort maps a port on the node to a pod's port.
type HostPort struct {
	Port, Target uint16
	Protocol     l4.Protocol
	// Address restricts the port to one node address. 0.0.0.0 and :: match all
	// addresses of their family, and the zero Addr matches all addresses.
	Address netip.Addr
}

// hostPorts returns a pod's host ports, and a user-facing message for each
// unsupported one. Unlike the kubelet, Cilium also serves those of init containers.
func hostPorts(pod *corev1.Pod, cilium bool) (ports []HostPort, skipped []string) {
	if pod.Spec.HostNetwork {
		return nil, nil
	}
	containers := pod.Spec.Containers
	if cilium {
		containers = slices.Concat(pod.Spec.InitContainers, containers)
	}

	for _, c := range containers {
		for _, p := range c.Ports {
			if p.HostPort == 0 {
				continue
			}
			port, err := convertHostPort(p)
			if err != nil {
				skipped = append(skipped, fmt.Sprintf("hostPort %d is not served: %v", p.HostPort, err))
				continue
			}
			ports = append(ports, port)
		}
	}
	return ports, skipped
}

func convertHostPort(p corev1.ContainerPort) (port HostPort, err error) {
	port = HostPort{Port: uint16(p.HostPort), Target: uint16(p.ContainerPort)}
	port.Protocol, err = fields.Protocol(cmp.Or(p.Protocol, corev1.ProtocolTCP))
	if err != nil || p.HostIP == "" {
		return port, err
	}
	if port.Address, err = netip.ParseAddr(p.HostIP); err != nil {
		return port, fmt.Errorf("hostIP: %w", err)
	}
	port.Address = port.Address.Unmap()
	return port, nil
}

func (p *pods) drop(_ statedb.WriteTxn, object *corev1.Pod) error {
	p.forget(types.NamespacedName{Namespace: object.Namespace, Name: object.Name})
	return nil
}
