package detect

import (
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// Annotations of the AWS Load Balancer Controller. Other load balancers ignore them.
const (
	awsScheme   = "service.beta.kubernetes.io/aws-load-balancer-scheme"
	awsInternal = "service.beta.kubernetes.io/aws-load-balancer-internal"
)

// AWSWarnings describes what AWS's pod firewalls and load balancers will break.
// They can be enabled at any time, so it runs for upgrades too. It only warns, and
// therefore ignores errors.
func (det Detector) AWSWarnings(ctx context.Context, o options.Options) (warnings []string) {
	if o.Mode == options.ModeChained {
		daemons, _ := kube.List[appsv1.DaemonSet](ctx, det.api, metav1.NamespaceAll,
			metav1.ListOptions{FieldSelector: "metadata.name=aws-node"})
		warnings = podFirewallWarnings(podnetwork.Survey{Daemons: daemons}.Daemon("aws-node"))
	}
	if o.Transit.Service == options.TransitLoadBalancer && det.onAWS(ctx) {
		warnings = append(warnings, awsTransitWarnings(o.Transit, det.mayHaveAWSController(ctx))...)
	}
	if o.GlobalDNS.Balanced() && det.onAWS(ctx) {
		warnings = append(warnings, globalDNSWarnings(o.GlobalDNS, det.mayHaveAWSController(ctx))...)
	}
	return warnings
}

// podFirewallWarnings takes the DaemonSet of the AWS VPC CNI, or nil.
func podFirewallWarnings(aws *appsv1.DaemonSet) (warnings []string) {
	// In strict mode, such a pod's veth has its own routing table, which comes before
	// the local one, and the node has no route to the pod.
	if podnetwork.Setting(aws, "ENABLE_POD_ENI") == "true" && podnetwork.Setting(aws, "POD_SECURITY_GROUP_ENFORCING_MODE") != "standard" {
		warnings = append(warnings, "security groups for pods are in strict mode, so pods that have one can neither "+
			"use nor serve lb-l7 Services and Gateways, nor have DNS or HTTP policy rules: "+
			"set POD_SECURITY_GROUP_ENFORCING_MODE=standard on aws-node, and recreate those pods")
	}
	// Of the node's addresses, the policy agent exempts only the primary one.
	if podnetwork.Setting(aws, "--enable-network-policy") == "true" {
		ranges := identity.MeshTunnelRanges
		warnings = append(warnings, "the AWS network policy agent drops connections from the proxies of lb-l7 "+
			"Services and Gateways to isolated pods on the same node: allow the ipBlocks "+ranges[0].String()+" and "+
			ranges[1].String()+" in those pods' NetworkPolicies; Causeway still checks the real client")
	}
	return warnings
}

func awsTransitWarnings(t options.Transit, hasController bool) []string {
	switch {
	case !hasController && !t.TCPOnly:
		return []string{fmt.Sprintf("the transit Service will get no address, "+
			"because AWS's cloud provider rejects a load balancer with both TCP and UDP: %s, "+
			"or install the AWS Load Balancer Controller",
			helmvalues.Pass(helmvalues.Setting("transit-tcp-only", true)))}
	case hasController && t.Annotations[awsScheme] == "" && t.Annotations[awsInternal] == "":
		return []string{fmt.Sprintf("the transit load balancer will be internal by default, "+
			"so only peers with a route into the VPC can reach it: set %s to internet-facing or internal with %s",
			awsScheme, helmvalues.Name("transit-annotation"))}
	}
	return nil
}

func (det Detector) onAWS(ctx context.Context) bool {
	nodes, _ := kube.List[corev1.Node](ctx, det.api, "", metav1.ListOptions{Limit: 10})
	return slices.ContainsFunc(nodes, func(n corev1.Node) bool { return strings.HasPrefix(n.Spec.ProviderID, "aws://") })
}

// mayHaveAWSController is false if the API server is known to lack the CRDs of both
// the AWS Load Balancer Controller and EKS Auto Mode.
func (det Detector) mayHaveAWSController(ctx context.Context) bool {
	return slices.ContainsFunc([]string{"elbv2.k8s.aws", "eks.amazonaws.com"}, func(group string) bool {
		return !apierrors.IsNotFound(det.api.Core.Get().AbsPath("/apis", group).Do(ctx).Error())
	})
}

// globalDNSWarnings describes what AWS's load balancers do with the global DNS Service.
func globalDNSWarnings(g options.GlobalDNS, hasController bool) []string {
	switch {
	case !hasController:
		return []string{"the global DNS Service will get no address, because AWS's cloud provider rejects a load " +
			"balancer with both TCP and UDP: install the AWS Load Balancer Controller"}
	case g.Annotations[awsScheme] == "" && g.Annotations[awsInternal] == "":
		return []string{fmt.Sprintf("the global DNS load balancer will be internal by default, "+
			"so public resolvers cannot reach it: set %s to internet-facing or internal with %s",
			awsScheme, helmvalues.Name("global-dns-annotation"))}
	}
	return nil
}
