package detect

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// detectServiceCIDRs sets the Service CIDRs if they are unset and can be found.
func (det Detector) detectServiceCIDRs(ctx context.Context, o *options.Options) error {
	if len(o.ServiceCIDRs) > 0 {
		return nil
	}
	found, err := det.api.Resource(kube.OfKind("networking.k8s.io/v1", "ServiceCIDR")).Get(ctx, "kubernetes",
		metav1.GetOptions{})
	switch {
	case err == nil:
		cidrs, _, err := unstructured.NestedStringSlice(found.Object, "spec", "cidrs")
		if err == nil {
			o.ServiceCIDRs, err = ParsePrefixes(cidrs)
		}
		if err != nil {
			return fmt.Errorf("ServiceCIDR kubernetes: %w", err)
		}
		return nil
	case !kube.Unreadable(err): // an API server before 1.33 has none
		return fmt.Errorf("the API server %s: ServiceCIDR kubernetes: %w", det.api.Host, err)
	}
	var kubeadm options.Options
	if err := det.readKubeadmConfig(ctx, &kubeadm); err != nil {
		return err
	}
	o.ServiceCIDRs = kubeadm.ServiceCIDRs
	if len(o.ServiceCIDRs) == 0 {
		namespace := metav1.NamespaceDefault // The CLI has not created its own yet.
		if o.Release != "" {
			namespace = o.Namespace
		}
		o.ServiceCIDRs = det.probeServiceCIDRs(ctx, namespace)
	}
	return nil
}

var validRange = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`range of valid IPs is ([0-9a-f.:]+/[0-9]+)`)
})

// probeServiceCIDRs finds the Service CIDRs of a managed cluster before Kubernetes
// 1.33, which no object holds. The API server names them when it rejects a
// cluster IP outside them, even in a dry run.
func (det Detector) probeServiceCIDRs(ctx context.Context, namespace string) (cidrs []netip.Prefix) {
	for _, outside := range []string{"192.0.2.1", "2001:db8::1"} {
		e, err := kube.AsEntry(&corev1.Service{
			Namespace: namespace, GenerateName: "causeway-",
			Spec: corev1.ServiceSpec{ClusterIP: outside, Ports: []corev1.ServicePort{{Port: 443}}},
		})
		if err == nil {
			_, err = det.api.Resource(e).Create(ctx, e.Unstructured,
				metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		}
		if match := validRange().FindStringSubmatch(fmt.Sprint(err)); match != nil {
			if cidr, err := netip.ParsePrefix(match[1]); err == nil &&
				cidr.Addr().Is4() == netip.MustParseAddr(outside).Is4() {
				cidrs = append(cidrs, cidr)
			}
		}
	}
	return cidrs
}
