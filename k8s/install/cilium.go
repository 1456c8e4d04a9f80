package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/cilium"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

const (
	ciliumConfigName = cilium.ConfigName
	ciliumPeersName  = "cilium-clustermesh"
	// gkeCiliumName is the DaemonSet of GKE Dataplane V2.
	gkeCiliumName = "anetd"
)

// ciliumAgents is a cluster's Cilium: self-managed, or that of AKS or GKE.
type ciliumAgents struct {
	*appsv1.DaemonSet
	// config is nil if it is missing, or the user may not read it.
	config map[string]string
}

func (a *ciliumAgents) String() string {
	return fmt.Sprintf("Cilium (DaemonSet %s/%s)", a.Namespace, a.Name)
}

// findCilium returns nil if the cluster has no Cilium, or the user cannot see it.
func (det detector) findCilium(ctx context.Context) (*ciliumAgents, error) {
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
	found := &ciliumAgents{DaemonSet: &daemons[i]}
	config, err := kube.Get[corev1.ConfigMap](ctx, det.api, found.Namespace, ciliumConfigName)
	if err == nil {
		found.config = map[string]string{}
		maps.Copy(found.config, config.Data)
	} else if !kube.Unreadable(err) {
		return nil, fmt.Errorf("the API server %s: ConfigMap %s/%s: %w",
			det.api.Host, found.Namespace, ciliumConfigName, err)
	}
	return found, nil
}

// adaptToCilium selects the WireGuard ports that agents would fall back to, so
// that the options show them, and warns about what Cilium does not see.
func (c *Cluster) adaptToCilium(ctx context.Context, o *options.Options, f *Findings) error {
	found, err := c.detector.findCilium(ctx)
	if found == nil {
		return err
	}
	if len(o.Ports.WireGuard) == 0 {
		ports := cilium.WireGuardPorts()
		o.Ports.WireGuard = ports
		f.detect("WireGuard ports: %d and %d, because %d is Cilium's", ports[0], ports[1], cilium.WireGuardPort)
	}
	f.Warnings = append(f.Warnings, found.warnings(o.ClusterName)...)
	return nil
}

// checkCilium rejects a Cilium that Causeway cannot run alongside.
func (pf preflight) checkCilium(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained {
		return pf.checkStandby(ctx, o, nil)
	}
	found, err := pf.detector.findCilium(ctx)
	if err != nil {
		return err
	} else if found == nil {
		return pf.checkStandby(ctx, o, nil)
	}
	var errs []error
	if mode := found.config["datapath-mode"]; strings.HasPrefix(mode, "netkit") || mode == "auto" {
		errs = append(errs, fmt.Errorf("%s uses netkit interfaces where it can (datapath-mode: %s), but %s",
			found, mode, cilium.NetkitAdvice))
	}
	if v := found.version(); v != nil && v.LessThan(version.MajorMinor(1, 14)) {
		errs = append(errs, fmt.Errorf("%s has version %s, whose socket programs exclude all others: "+
			"upgrade it to 1.14 or later, and reboot the nodes", found, v))
	}
	if !o.RouteByAddress {
		errs = append(errs, fmt.Errorf(
			"%s can give pods the addresses that Causeway reserves in a Node's pod CIDR: pass --route-by-address",
			found))
	}
	if o.EncryptsPods() {
		errs = append(errs, fmt.Errorf("%s %s", found, cilium.EncryptionAdvice))
	}
	if slices.Contains(o.Ports.WireGuard, cilium.WireGuardPort) {
		errs = append(errs, fmt.Errorf("%s needs UDP port %d for WireGuard: pass other --wireguard-ports",
			found, cilium.WireGuardPort))
	}
	return errors.Join(append(errs, pf.checkStandby(ctx, o, found))...)
}

// version returns the version in the agent's image tag, or nil.
func (a *ciliumAgents) version() *version.Version {
	for _, container := range a.Spec.Template.Spec.Containers {
		image, _, _ := strings.Cut(container.Image, "@")
		if i := strings.LastIndex(image, ":v1."); i >= 0 && container.Name == "cilium-agent" {
			v, _ := version.ParseGeneric(image[i+1:])
			return v
		}
	}
	return nil
}

// ciliumMesh names an object that shows Cilium's ClusterMesh, or returns "".
func (det detector) ciliumMesh(ctx context.Context, a *ciliumAgents) (string, error) {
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

func (a *ciliumAgents) warnings(cluster string) []string {
	warnings := []string{fmt.Sprintf("traffic between clusters bypasses %s, its policies and its Hubble: "+
		"Causeway enforces NetworkPolicy, "+
		"CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy for that traffic, but no other kind", a)}
	if a.Name == gkeCiliumName {
		warnings = append(warnings,
			"Google does not support third-party eBPF programs, such as Causeway's, on nodes with GKE Dataplane V2")
	}
	if a.config["enable-host-firewall"] == "true" {
		warnings = append(warnings, "Cilium's host firewall is enabled: "+
			"its policies must allow Causeway's ports from the nodes of all clusters")
	}
	if name := a.config["cluster-name"]; name != "" && name != "default" && name != cluster {
		warnings = append(warnings,
			fmt.Sprintf("Cilium calls this cluster %q and Causeway %q, so they disagree about policies that select "+
				"io.cilium.k8s.policy.cluster: use the same --cluster-name", name, cluster))
	}
	return warnings
}

// withoutCiliumCRDs removes the cilium.io CRDs if the cluster runs Cilium. Its
// operator owns them, even those that it has not created.
func (m crdManager) withoutCiliumCRDs(ctx context.Context, all []kube.Entry, report func(progress.Step)) ([]kube.Entry, error) {
	found, err := m.detector.findCilium(ctx)
	if found == nil {
		return all, err
	}
	return slices.DeleteFunc(all, func(e kube.Entry) bool {
		theirs := strings.HasSuffix(e.GetName(), ciliumSuffix)
		if theirs {
			report(progress.Step{Object: e.String(), Did: progress.Left, Text: "managed by Cilium"})
		}
		return theirs
	}), nil
}
