package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// unimplemented maps the Service annotations that Cilium defines (in its
// pkg/annotation/k8s.go) and Causeway ignores to what happens instead.
var unimplemented = map[string]string{
	"service.cilium.io/forwarding-mode":  "direct server return is not available",
	"service.cilium.io/node":             "the Service is exposed on all nodes",
	"service.cilium.io/node-selector":    "the Service is exposed on all nodes",
	"service.cilium.io/proxy-delegation": "traffic goes directly to the backends",
	"service.cilium.io/src-ranges-policy": "loadBalancerSourceRanges cannot be a deny list, " +
		"and admits no client if the value is deny",
	"service.cilium.io/type":   "the Service is exposed at all of its addresses and node ports",
	"service.cilium.io/weight": "all backends of a cluster have the same weight",
}

// NormalizeAnnotations prepares annotations written for Cilium for
// [ParseAnnotations]. It returns a copy in which Cilium's legacy names are
// replaced by the current ones and unimplemented annotations are removed, with
// a warning for each removal. Store the copy: older agents reject both kinds.
func NormalizeAnnotations(annotations map[string]string) (normalized map[string]string, warnings []string) {
	normalized = maps.Clone(annotations)
	for _, key := range slices.Sorted(maps.Keys(annotations)) {
		if current, legacy := oldAnnotations[key]; legacy {
			delete(normalized, key)
			// As in Cilium, the current name takes precedence.
			if _, both := annotations[current]; !both {
				normalized[current] = annotations[key]
			}
		}
		instead := unimplemented[key]
		if strings.HasPrefix(key, "lbipam.cilium.io/") || strings.HasPrefix(key, "io.cilium/lb-ipam-") {
			instead = "the address pool does not share addresses between Services"
		}
		if instead != "" {
			delete(normalized, key)
			warnings = append(warnings,
				fmt.Sprintf("annotation %s is not implemented by Causeway: %s; the other annotations still apply",
					key, instead))
		}
	}
	return normalized, warnings
}
