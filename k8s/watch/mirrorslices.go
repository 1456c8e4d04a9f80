package watch

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s"
	"causeway/k8s/internal/fields"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// kindRemotePod is the kind of a remote endpoint's targetRef. Readers look up a Pod
// in their own cluster, and then drop the endpoint or mistake it for a namesake.
const kindRemotePod = "RemotePod"

var sliceType = metav1.TypeMeta{APIVersion: discoveryv1.SchemeGroupVersion.String(), Kind: "EndpointSlice"}

// mirrorOwner is the Service that slices belong to.
type mirrorOwner struct {
	name lb.Name
	uid  types.UID
	// imported names the multi-cluster service, if the Service is derived.
	imported     string
	headless     bool
	labels       map[string]string
	appProtocols map[string]string // by port name
	placeholder  bool              // see needsPlaceholder
}

// mirrorEndpoint is a backend to mirror.
type mirrorEndpoint struct {
	lb.Backend
	// down means that it must get no traffic. Some readers go by "serving" alone.
	down bool
	// published keeps it ready regardless, for publishNotReadyAddresses.
	published bool
	zone      string
	local     bool // it is in the local cluster
	// object is a local backend's Node name in Kubernetes, if that differs from
	// Node.
	object string
}

// mirrorSlices returns a service's mirrored EndpointSlices by name. There is one per stored
// slice, family and set of ports, so each has at most 100 endpoints, and an endpoint never
// moves when others change. The Service owns them, so they are deleted with it. Each is
// named SERVICE-CLUSTER-HASH.
func mirrorSlices(of mirrorOwner, endpoints []mirrorEndpoint) map[string]*discoveryv1.EndpointSlice {
	out := map[string]*discoveryv1.EndpointSlice{}
	slices.SortFunc(endpoints, func(a, b mirrorEndpoint) int { return a.Address.Compare(b.Address) })
	for _, e := range endpoints {
		name := mirrorName(of.name, e.Backend)
		if out[name] == nil {
			out[name] = &discoveryv1.EndpointSlice{
				TypeMeta:  sliceType,
				Namespace: of.name.Namespace, Name: name, Labels: of.sliceLabels(e),
				OwnerReferences: []metav1.OwnerReference{
					{APIVersion: "v1", Kind: "Service", Name: of.name.Name, UID: of.uid},
				},
				AddressType: addressType(e.Address),
				Ports:       mirrorPorts(e.Ports, of.appProtocols),
			}
		}
		if of.imported != "" {
			e.Hostname = importedName(e.Backend)
		}
		out[name].Endpoints = append(out[name].Endpoints, e.endpoint())
	}
	return out
}

// sliceLabels returns the labels of e's slice. As in Kubernetes, the Service's cannot
// override the reserved ones.
func (of mirrorOwner) sliceLabels(e mirrorEndpoint) map[string]string {
	labels := map[string]string{}
	maps.Copy(labels, of.labels)
	labels[discoveryv1.LabelServiceName], labels[LabelSourceCluster] = of.name.Name, e.Cluster
	labels[discoveryv1.LabelManagedBy] = k8s.ManagedBy
	if e.local {
		labels[discoveryv1.LabelManagedBy] = k8s.ExportedBy
	}
	delete(labels, v1beta1.LabelServiceName)
	if of.imported != "" {
		labels[v1beta1.LabelServiceName] = of.imported
	}
	if of.headless {
		labels[servicerow.LabelHeadless] = ""
	}
	return labels
}

func (e mirrorEndpoint) endpoint() discoveryv1.Endpoint {
	endpoint := discoveryv1.Endpoint{
		Addresses: []string{e.Address.String()},
		Conditions: discoveryv1.EndpointConditions{
			Ready: new(e.published || (!e.down && !e.Terminating)), Serving: new(!e.down), Terminating: new(e.Terminating),
		},
		Hostname: fields.Pointer(e.Hostname), Zone: fields.Pointer(e.zone), TargetRef: podReference(e.Endpoint),
	}
	if e.local { // a remote node's name could be mistaken for a local one
		endpoint.NodeName = fields.Pointer(cmp.Or(e.object, e.Node))
	} else if endpoint.TargetRef != nil {
		endpoint.TargetRef.Kind = kindRemotePod
	}
	return endpoint
}

// podReference returns a reference to the pod "namespace/name", or nil if
// endpoint has another form.
func podReference(endpoint string) *corev1.ObjectReference {
	namespace, name, found := strings.Cut(endpoint, "/")
	if !found {
		return nil
	}
	return &corev1.ObjectReference{Kind: "Pod", Namespace: namespace, Name: name}
}

func addressType(a netip.Addr) discoveryv1.AddressType {
	if a.Is4() {
		return discoveryv1.AddressTypeIPv4
	}
	return discoveryv1.AddressTypeIPv6
}

func mirrorPorts(ports []lb.BackendPort, appProtocols map[string]string) []discoveryv1.EndpointPort {
	out := []discoveryv1.EndpointPort{}
	for _, p := range sortedPorts(ports) {
		name := p.Name
		number := int32(p.Port)
		protocol := corev1.Protocol(p.Protocol)
		out = append(out, discoveryv1.EndpointPort{
			Name: &name, Port: &number, Protocol: &protocol, AppProtocol: fields.Pointer(appProtocols[name]),
		})
	}
	return out
}

func sortedPorts(ports []lb.BackendPort) []lb.BackendPort {
	return slices.SortedFunc(slices.Values(ports), func(a, b lb.BackendPort) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Port, b.Port))
	})
}

// mirrorName returns the name of the EndpointSlice that holds b.
func mirrorName(service lb.Name, b lb.Backend) string {
	hash := fnv.New64a()
	fmt.Fprintf(hash, "%s\x00%s\x00%v", b.Slice, addressType(b.Address), sortedPorts(b.Ports))
	return fmt.Sprintf("%s-%s-%016x", service.Name, b.Cluster, hash.Sum64())
}

// hashOf hashes the fields that mirrorSlices sets. The API server's defaulting
// does not change the result.
func hashOf(s *discoveryv1.EndpointSlice) uint64 {
	hash := fnv.New64a()
	put := func(format string, args ...any) { fmt.Fprintf(hash, format+"\x00", args...) }
	put("%s %q", s.AddressType, s.Labels)
	for _, o := range s.OwnerReferences {
		put("%s", o.UID)
	}
	for _, p := range s.Ports {
		put("%s %s %d %s", fields.Value(p.Name), fields.Value(p.Protocol), fields.Value(p.Port),
			fields.Value(p.AppProtocol))
	}
	for _, e := range s.Endpoints {
		c := e.Conditions
		put("%s %s %s %s %s %s %s", strings.Join(e.Addresses, ","),
			fields.Value(e.Hostname), c.String(), fields.Value(e.NodeName),
			fields.Value(e.Zone), fields.Value(e.TargetRef).Kind, fields.Value(e.TargetRef).Name)
	}
	return hash.Sum64()
}
