package detect

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

const (
	ciliumConfigName = cilium.ConfigName
	ciliumPeersName  = "cilium-clustermesh"
	// gkeCiliumName is the DaemonSet of GKE Dataplane V2.
	gkeCiliumName = "anetd"
)

// CiliumAgents is a cluster's Cilium: self-managed, or that of AKS or GKE.
type CiliumAgents struct {
	*appsv1.DaemonSet
	// Config is nil if it is missing, or the user may not read it.
	Config map[string]string
}

func (a *CiliumAgents) String() string {
	return fmt.Sprintf("Cilium (DaemonSet %s/%s)", a.Namespace, a.Name)
}

// FindCilium returns nil if the cluster has no Cilium, or the user cannot see it.
func (det Detector) FindCilium(ctx context.Context) (*CiliumAgents, error) {
	daemons, err := kube.List[appsv1.DaemonSet](ctx, det.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil && !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: list DaemonSets to detect Cilium: %w", det.api.Host, err)
	}
	i := slices.IndexFunc(daemons, func(d appsv1.DaemonSet) bool {
		selectsNodes := d.Status.DesiredNumberScheduled > 0 || d.Status.ObservedGeneration == 0
		return (d.Name == "cilium" || d.Name == gkeCiliumName) && selectsNodes
	})
	if i < 0 {
		return nil, nil
	}
	found := &CiliumAgents{DaemonSet: &daemons[i]}
	config, err := kube.Get[corev1.ConfigMap](ctx, det.api, found.Namespace, ciliumConfigName)
	if err == nil {
		found.Config = map[string]string{}
		maps.Copy(found.Config, config.Data)
	} else if !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: ConfigMap %s/%s: %w",
			det.api.Host, found.Namespace, ciliumConfigName, err)
	}
	return found, nil
}

// AdaptToCilium selects the WireGuard ports that agents would fall back to, so
// that the options show them, and warns about what Cilium does not see.
func (det Detector) AdaptToCilium(ctx context.Context, o *options.Options, f *Findings) error {
	found, err := det.FindCilium(ctx)
	if found == nil {
		return err
	}
	if len(o.Ports.WireGuard) == 0 {
		ports := cilium.WireGuardPorts()
		o.Ports.WireGuard = ports
		f.Note("WireGuard ports: %d and %d, because %d is Cilium's", ports[0], ports[1], cilium.WireGuardPort)
	}
	f.Warnings = append(f.Warnings, found.warnings(o.ClusterName)...)
	return nil
}

// Version returns the version in the agent's image tag, or nil.
func (a *CiliumAgents) Version() *version.Version {
	for _, container := range a.Spec.Template.Spec.Containers {
		image, _, _ := strings.Cut(container.Image, "@")
		if i := strings.LastIndex(image, ":v1."); i >= 0 && container.Name == "cilium-agent" {
			v, _ := version.ParseGeneric(image[i+1:])
			return v
		}
	}
	return nil
}

// CiliumMesh names an object that shows Cilium's ClusterMesh, or returns "".
func (det Detector) CiliumMesh(ctx context.Context, a *CiliumAgents) (string, error) {
	if _, err := kube.Get[corev1.Service](ctx, det.api, a.Namespace, cilium.MeshService); err == nil {
		return "Service " + cilium.MeshService, nil
	} else if !kube.Unreadable(err) {
		return "", fmt.Errorf("the API server %s: Service %s/%s: %w",
			det.api.Host, a.Namespace, cilium.MeshService, err)
	}
	// It has an entry for each remote cluster, also with an external etcd.
	const peers = ciliumPeersName
	if secret, err := kube.Get[corev1.Secret](ctx, det.api, a.Namespace, peers); err == nil && len(secret.Data) > 0 {
		return "Secret " + peers, nil
	} else if err != nil && !kube.Unreadable(err) {
		return "", fmt.Errorf("the API server %s: Secret %s/%s: %w", det.api.Host, a.Namespace, peers, err)
	}
	return "", nil
}

func (a *CiliumAgents) warnings(cluster string) []string {
	warnings := []string{fmt.Sprintf("traffic between clusters bypasses %s, its policies and its Hubble: "+
		"Causeway enforces NetworkPolicy, "+
		"CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy for that traffic", a)}
	if a.Name == gkeCiliumName {
		warnings = append(warnings,
			"Google does not support third-party eBPF programs, such as Causeway's, on nodes with GKE Dataplane V2")
	}
	if a.Config["enable-host-firewall"] == "true" {
		warnings = append(warnings, "Cilium's host firewall is enabled: "+
			"its policies must allow Causeway's ports from the nodes of all clusters")
	}
	if name := a.Config["cluster-name"]; name != "" && name != "default" && name != cluster {
		warnings = append(warnings,
			fmt.Sprintf("Cilium calls this cluster %q and Causeway %q, "+
				"so they disagree about policies that select io.cilium.k8s.policy.cluster: use the same %s",
				name, cluster, helmvalues.Name("cluster-name")))
	}
	return warnings
}

// MeshHandover returns the state of "clustermesh migrate mesh", and the ConfigMap that stores it.
func (det Detector) MeshHandover(ctx context.Context, namespace string) (*corev1.ConfigMap, cilium.Handover, error) {
	object, err := kube.Get[corev1.ConfigMap](ctx, det.api, namespace, cilium.HandoverName)
	if err != nil {
		return nil, cilium.Handover{}, fmt.Errorf("the API server %s: namespace %s: %w", det.api.Host, namespace, err)
	}

	state, err := cilium.ParseHandover(object.Data[cilium.HandoverKey])
	return object, state, err
}
