package install

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/records"
	peerscope "causeway/internal/scope"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/internal/peerings"
	"causeway/k8s/watch"
)

// A PeeringEnd is a cluster as another's Peering names it.
type PeeringEnd struct {
	Name      string
	Endpoints []string
	// Transit lists its transit port, if it exposes one.
	Transit []string
	// Path is spec.path, and Via spec.via.
	Path records.PathChoice
	Via  string
	// Scope is what this cluster exports to the other and imports from it.
	Scope peerscope.Scope
}

// peeringEndpoints is how many nodes a generated Peering lists.
const peeringEndpoints = 3

// PeeringEnd reads a cluster's name, transit addresses and some node IPs. The name
// is empty if Causeway is not installed.
func (c *Cluster) PeeringEnd(ctx context.Context, namespace string) (end PeeringEnd, err error) {
	var config struct {
		Cluster struct{ Name string }
		Peering struct {
			Port             int
			TransitEndpoints []string
		}
	}
	// Unlike the options, this ConfigMap also exists with Helm.
	switch agent, err := kube.Get[corev1.ConfigMap](ctx, c.api, namespace, AgentName); {
	case apierrors.IsNotFound(err):
	case err != nil:
		return end, fmt.Errorf("the API server %s: %w", c.api.Host, err)
	default:
		if err := yaml.Unmarshal([]byte(agent.Data["agent.yaml"]), &config); err != nil {
			return end, fmt.Errorf("ConfigMap %s/%s: %w", namespace, AgentName, err)
		}
	}
	nodes, err := kube.List[corev1.Node](ctx, c.api, "", metav1.ListOptions{
		LabelSelector: corev1.LabelOSStable + "=linux",
	})
	if err != nil {
		return end, fmt.Errorf("the API server %s: list Nodes: %w", c.api.Host, err)
	}
	end.Name = config.Cluster.Name
	port := strconv.Itoa(cmp.Or(config.Peering.Port, peering.DefaultPort))
	for _, kind := range []corev1.NodeAddressType{corev1.NodeInternalIP, corev1.NodeExternalIP} {
		limit := len(end.Endpoints) + peeringEndpoints
		for _, n := range nodes {
			i := slices.IndexFunc(n.Status.Addresses, func(a corev1.NodeAddress) bool { return a.Type == kind })
			if i >= 0 && len(end.Endpoints) < limit {
				end.Endpoints = append(end.Endpoints, net.JoinHostPort(n.Status.Addresses[i].Address, port))
			}
		}
	}
	end.Transit = config.Peering.TransitEndpoints
	if len(end.Transit) > 0 {
		return end, nil
	}
	service, err := kube.Get[corev1.Service](ctx, c.api, namespace, watch.TransitService)
	if apierrors.IsNotFound(err) {
		return end, nil
	}
	if err != nil {
		return end, fmt.Errorf("the API server %s: %w", c.api.Host, err)
	}
	var each []*corev1.Node
	for i := range nodes {
		each = append(each, &nodes[i])
	}
	end.Transit = peerings.TransitAddresses(service, each)
	if len(end.Transit) == 0 {
		return end, fmt.Errorf("the Service %s/%s has no address yet: wait for its load balancer",
			namespace, watch.TransitService)
	}
	return end, nil
}

// ClusterLabel is on generated Peerings and Secrets, and names the cluster that
// they belong in.
const ClusterLabel = peerings.Group + "/cluster"

// PeeringManifests returns the Secret and the Peering for each of two clusters,
// with a new shared secret.
func PeeringManifests(namespace string, ends [2]PeeringEnd) (manifests [2][]byte, err error) {
	shared := rand.Text() + rand.Text()
	for i, own := range ends {
		peer := ends[1-i]
		d := declaration.Declaration{
			Peer: peer.Name, Endpoints: peer.Endpoints, TransitEndpoints: peer.Transit, Path: peer.Path,
			Secret: []byte(shared), Via: peer.Via,
		}
		if invalid := d.Check(own.Name); invalid != nil {
			return manifests, fmt.Errorf("the Peering for cluster %q: %s", peer.Name, invalid.Message)
		}
		secret := kube.OfKind("v1", "Secret")
		resource := kube.OfKind(peerings.APIVersion, peerings.Kind)
		secret.SetNamespace(namespace)
		secret.SetName("peering-" + peer.Name)
		secret.Object["data"] = map[string]any{peerings.SecretKey: []byte(shared)}
		resource.SetName(peer.Name)
		spec := peerings.Spec{Endpoints: peer.Endpoints, TransitEndpoints: peer.Transit, Path: peer.Path}
		spec.SecretRef.Name = secret.GetName()
		spec.Via = peer.Via
		spec.SetScope(own.Scope)
		if resource.Object["spec"], err = runtime.DefaultUnstructuredConverter.ToUnstructured(&spec); err != nil {
			return manifests, err
		}
		for _, e := range []kube.Entry{secret, resource} {
			e.SetLabels(map[string]string{ClusterLabel: own.Name})
		}
		if manifests[i], err = kube.Documents([]kube.Entry{secret, resource}); err != nil {
			return manifests, err
		}
	}
	return manifests, nil
}
