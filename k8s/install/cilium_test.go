package install

import (
	"slices"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func ciliumCluster(t *testing.T, daemonSet, tag, data string, more map[string]string) *Cluster {
	return clusterOf(t, kubetest.WithCilium(daemonSet, tag, data, more))
}

func TestAdaptToCilium(t *testing.T) {
	for name, c := range map[string]struct{ daemonSet, config, warning string }{
		"defaults":      {"cilium", "cluster-name: default", ""},
		"WireGuard":     {"cilium", "cluster-name: west, enable-wireguard: 'true'", ""},
		"another name":  {"cilium", "cluster-name: prod", "--cluster-name"},
		"host firewall": {"cilium", "enable-host-firewall: 'true'", "host firewall"},
		"Dataplane V2":  {"anetd", "", "Google does not support"},
	} {
		cluster := ciliumCluster(t, c.daemonSet, "v1.20.2", c.config, nil)
		o := options.Options{
			Mode: options.ModeChained, ClusterName: "west",
		}
		f, err := cluster.Adapt(t.Context(), &o, false)
		if err != nil || !o.RouteByAddress || !slices.Equal(o.Ports.WireGuard, []uint16{51881, 51882}) {
			t.Fatalf("%s: routeByAddress %t, ports %v, error %v", name, o.RouteByAddress, o.Ports.WireGuard, err)
		}
		if err := cluster.preflight.CheckCilium(t.Context(), o); err != nil {
			t.Errorf("%s: the detected options were rejected: %v", name, err)
		}
		if w := f.Warnings; len(w) != 1+min(len(c.warning), 1) || !strings.Contains(w[0], "bypasses Cilium") ||
			!strings.Contains(w[len(w)-1], c.warning) {
			t.Errorf("%s: the warnings are %q", name, w)
		}
	}
}
