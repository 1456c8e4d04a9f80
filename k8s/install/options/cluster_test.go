package options_test

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestInvalidNodeCIDROptions(t *testing.T) {
	for given, want := range map[string]string{
		"nodeCIDRs: {maskSizeIPv4: 25}":                                                       "require --allocate-node-cidrs",
		"{mode: chained, nodeCIDRs: {allocate: true}}":                                        "--mode cni",
		"{mode: cni, nodeCIDRs: {allocate: true}}":                                            "requires --pod-cidr",
		"{mode: cni, podCIDRs: ['fd00::/104'], nodeCIDRs: {allocate: true}}":                  "ipv6 64: must be from 104 to 125",
		"{mode: cni, podCIDRs: [10.1.0.0/16], nodeCIDRs: {allocate: true, maskSizeIPv4: 30}}": "from 16 to 29",
	} {
		if err := new(kubetest.Decoded[options.Options](t, given)).Check(); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", given, err, want)
		}
	}
}
