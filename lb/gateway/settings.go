package gateway

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"

	"causeway/internal/annotations"
	"causeway/lb"
)

// Limits of the annotations' values.
const (
	maxTrustedHops = 16
	maxCIDRs       = 1024
)

// balancerSettings holds the annotations that configure a load balancer.
type balancerSettings struct {
	mode                         AddressMode
	class                        string
	proxyProtocol                bool
	trustedProxies, sourceRanges []netip.Prefix
	trustedHops                  int
}

// restrictingSettings are those whose typos would leave a load balancer open, or public.
var restrictingSettings = []string{
	AnnotationSourceRanges, corev1.AnnotationLoadBalancerSourceRangesKey, AnnotationTrustedProxies,
	AnnotationLoadBalancerClass, lb.AnnotationOnlyClusters,
}

// misplacedRestriction returns why an annotation of a route or a ListenerSet cannot restrict it, or nil.
func misplacedRestriction(o Object) error {
	if key := annotations.FindSimilar(o.GetAnnotations(), lb.AnnotationOnlyClusters); key != "" {
		return fmt.Errorf("%s applies only to Services: move it to the backends", key)
	}
	if key := annotations.FindSimilar(o.GetAnnotations(), AnnotationSourceRanges); key != "" {
		return fmt.Errorf("%s applies only to load balancers: use sourceRanges in a RoutePolicy", key)
	}
	return nil
}

// parseSettings reads annotations, of which later ones override earlier ones.
// Some restrict access, so after an error nothing must be served.
func parseSettings(mode AddressMode, layers ...map[string]string) (balancerSettings, error) {
	s := balancerSettings{mode: mode}
	var first error
	parse := func(name string, set func(string) error) {
		for _, layer := range slices.Backward(layers) {
			if value, ok := layer[name]; ok {
				if err := set(strings.TrimSpace(value)); err != nil && first == nil {
					first = fmt.Errorf("annotation %s: %w", name, err)
				}
				return
			}
		}
	}

	for _, layer := range layers {
		if typo, meant := annotations.FindTypo(layer, restrictingSettings...); typo != "" && first == nil {
			first = fmt.Errorf("annotation %.128q is unknown, and resembles %s", typo, meant)
		}
	}

	parse(lb.AnnotationOnlyClusters, func(string) error {
		return errors.New("a boundary applies only to Services: move it to the backends")
	})
	parse(AnnotationAddresses, func(v string) error {
		s.mode = AddressMode(strings.ToLower(v))
		if s.mode != LoadBalancer && s.mode != Nodes {
			return fmt.Errorf("%.64q is neither %s nor %s", v, LoadBalancer, Nodes)
		}
		return nil
	})
	parse(AnnotationLoadBalancerClass, func(v string) error {
		s.class = v
		if v != "" && len(content.IsLabelKey(v)) > 0 {
			return fmt.Errorf("%.64q is not a name such as example.com/internal", v)
		}
		return nil
	})
	parse(AnnotationProxyProtocol, func(v string) (err error) {
		if s.proxyProtocol, err = strconv.ParseBool(v); err != nil {
			return fmt.Errorf("%.64q is neither true nor false", v)
		}
		return nil
	})
	parse(AnnotationTrustedHops, func(v string) (err error) {
		s.trustedHops, err = strconv.Atoi(v)
		if err != nil || s.trustedHops < 0 || s.trustedHops > maxTrustedHops {
			return fmt.Errorf("%.64q is not a number from 0 to %d", v, maxTrustedHops)
		}
		return nil
	})
	parse(AnnotationTrustedProxies, func(v string) (err error) { s.trustedProxies, err = parseCIDRs(v); return err })
	parse(AnnotationSourceRanges, func(v string) (err error) { s.sourceRanges, err = parseCIDRs(v); return err })
	return s, first
}

// parseCIDRs parses CIDRs and addresses that are separated by commas.
func parseCIDRs(list string) (prefixes []netip.Prefix, err error) {
	if list == "" {
		return nil, nil
	}
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		p, err := netip.ParsePrefix(item)
		if a, notAddress := netip.ParseAddr(item); notAddress == nil && a.Zone() == "" {
			p, err = a.Unmap().Prefix(a.Unmap().BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%.64q is not a CIDR or an IP address", item)
		}
		prefixes = append(prefixes, p.Masked())
		if len(prefixes) > maxCIDRs {
			return nil, errors.New("the list has more than " + strconv.Itoa(maxCIDRs) + " entries")
		}
	}
	return prefixes, nil
}
