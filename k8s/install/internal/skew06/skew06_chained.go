package skew06

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/kinds"
	"causeway/internal/ports"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/internal/crdwatch"
	"causeway/k8s/rollback"
	"causeway/observe/api"
	"causeway/policy"
	policykinds "causeway/policy/manifest"
)

// chainedClosures describes what 0.6.0 left to the primary CNI plugin, or to the network.
func (fd Finder) chainedClosures(ctx context.Context, o options.Options, peers []api.Peer) (lines []string, err error) {
	if o.Mode != options.ModeChained {
		return nil, nil
	}

	// A scope has always covered the addresses that need no alias.
	scoped := peerNames(peers, func(p api.Peer) bool {
		return !p.Scope.Export.All() && !p.Path.Indirect() && len(p.Aliases)+len(p.RealCIDRs) > 0
	})
	if scoped != "" {
		lines = append(lines, "if your network routes pod IPs, as a shared VPC does, "+scoped+
			" will no longer reach unexported pods at their real IPs; export the namespaces that are reached that way")
	}
	if !detect.PolicyModeOf(&o, nil).Enforces() {
		return lines, nil
	}

	cilium, err := fd.detector.FindCilium(ctx)
	if err != nil || cilium != nil {
		return lines, err // Cilium enforces these policies, as before.
	}

	policies, err := fd.listPolicies(ctx)
	policies = policy.Enforced(policies)
	for _, p := range policies {
		if p.Ref.Kind != policy.KindClusterNetworkPolicy || p.ReadByPlugins() {
			continue
		}

		exception := ""
		if p.Tier == policy.Baseline {
			exception = " unless the CNI plugin is Calico"
		}
		lines = append(lines, p.String()+" will be enforced inside the cluster too"+exception+
			", and with it the NetworkPolicies of its pods; if the plugin ignores them, check that they allow the cluster's own traffic")
	}

	if i := slices.IndexFunc(policies, identifiesClients); i >= 0 {
		port := cmp.Or(o.VXLANPort, ports.VXLAN)
		lines = append(lines, fmt.Sprintf("deny rules, as in %s, will make masqueraded connections between this cluster's "+
			"nodes start through the tunnel; open the VXLAN port %d/udp between those nodes", policies[i], port))
	}
	return lines, err
}

// identifiesClients reports whether a policy makes the nodes tell each other which client they masquerade.
func identifiesClients(p *policy.Policy) bool {
	isPod := func(peer policy.Peer) bool { return peer.Kind == policy.Pod }
	needsClient := func(r policy.Rule) bool {
		return r.Action == policy.Deny && (r.Direction == policy.Ingress || slices.ContainsFunc(r.Peers, isPod))
	}
	return slices.ContainsFunc(p.Specs, func(s policy.Spec) bool { return slices.ContainsFunc(s.Rules, needsClient) })
}

// PluginPolicyClosures names the primary CNI plugin's policies whose pods are isolated toward peers.
func (fd Finder) PluginPolicyClosures(ctx context.Context, o options.Options) (closures []string, err error) {
	if !detect.PolicyModeOf(&o, nil).Enforces() {
		return nil, nil
	}

	for _, t := range policykinds.PluginTypes {
		if o.Mode != options.ModeChained && !t.Translated() {
			continue
		}
		if t.Aggregated {
			err := crdwatch.Find(ctx, fd.api.Core, t.CRDName())
			if apierrors.IsNotFound(err) {
				continue
			}
			if err != nil {
				return nil, fmt.Errorf("the API server %s: read the CRD %s: %w", fd.api.Host, t.CRDName(), err)
			}
		}

		kind := kinds.Kind{Group: t.Group, Resource: t.Resource, Versions: t.Versions}
		err := kube.Scan(ctx, fd.api, kind, func(fields rollback.Object) {
			object := unstructured.Unstructured{Object: fields}
			d := t.Read(o.ClusterName, object.GetNamespace(), object.GetName(), fields["spec"])
			if t.Translated() {
				closures = append(closures, d.Ref.String()+": Causeway will enforce it, also toward peers")
			} else if len(d.Body) > 0 {
				closures = append(closures, d.Ref.String()+": the pods that it may select are isolated toward peers "+
					"and Causeway's proxies, until a NetworkPolicy admits those")
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return closures, nil
}
