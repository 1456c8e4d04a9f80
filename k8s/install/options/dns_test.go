package options_test

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestClustersetDNSAddress(t *testing.T) {
	inside := sample.Minimal().ServiceCIDRs[0].Addr().Next().String()
	for _, dns := range []options.ClustersetDNS{
		{Enabled: true, ClusterIP: "192.0.2.1"}, {Enabled: true, ClusterIP: "None"}, {ClusterIP: inside},
	} {
		o := sample.Minimal()
		o.ClustersetDNS = dns
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), "--clusterset-dns-ip") {
			t.Errorf("%+v: %v", dns, err)
		}
	}
}
