package install

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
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
		if err := cluster.preflight.checkCilium(t.Context(), o); err != nil {
			t.Errorf("%s: the detected options were rejected: %v", name, err)
		}
		if w := f.Warnings; len(w) != 1+min(len(c.warning), 1) || !strings.Contains(w[0], "bypasses Cilium") ||
			!strings.Contains(w[len(w)-1], c.warning) {
			t.Errorf("%s: the warnings are %q", name, w)
		}
	}
}

func TestPreflightRejectsCilium(t *testing.T) {
	type objects = map[string]string
	for name, c := range map[string]struct {
		tag, config string
		more        objects
		port        uint16
		want        string
	}{
		"netkit":        {config: "datapath-mode: netkit-l2", want: "bpf.datapathMode=veth"},
		"maybe netkit":  {config: "datapath-mode: auto", want: "bpf.datapathMode=veth"},
		"old":           {tag: "v1.13.9", want: "1.14 or later"},
		"its port":      {port: 51871, want: "--wireguard-ports"},
		"mesh server":   {more: objects{"clustermesh-apiserver": "{apiVersion: v1, kind: Service}"}, want: "cilium clustermesh disable"},
		"mesh client":   {more: objects{"cilium-clustermesh": "{apiVersion: v1, kind: Secret, data: {west: eA==}}"}, want: "Secret cilium-clustermesh"},
		"its MCS":       {config: "clustermesh-enable-mcs-api: 'true'", want: "ClusterMesh"},
		"disconnected":  {more: objects{"cilium-clustermesh": "{apiVersion: v1, kind: Secret}"}},
		"hidden Secret": {more: objects{"cilium-clustermesh": kubetest.Forbidden, "cilium-config": kubetest.Forbidden}},
	} {
		o := options.Options{Mode: options.ModeChained, RouteByAddress: true, Ports: options.Ports{WireGuard: []uint16{51900, c.port}}}
		err := ciliumCluster(t, "cilium", c.tag, c.config, c.more).preflight.checkCilium(t.Context(), o)
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestCiliumsMCSNeedsStandbyAndCurrentCRDs(t *testing.T) {
	for _, c := range []struct {
		standby         bool
		resources, want string
	}{
		{true, "{kind: APIResourceList}", "<nil>"},
		{true, "", "upgrade Cilium to 1.20"},
		{false, "{kind: APIResourceList}", "clustermesh.mcsapi.enabled"},
	} {
		cluster := ciliumCluster(t, "cilium", "", "clustermesh-enable-mcs-api: 'true'",
			map[string]string{"clustermesh-apiserver": "{apiVersion: v1, kind: Service}", "v1beta1": c.resources})
		err := cluster.preflight.checkCilium(t.Context(), options.Options{Mode: options.ModeChained, RouteByAddress: true, Standby: c.standby})
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// On AKS and GKE, Cilium lacks some of its CRDs.
func TestCiliumKeepsItsCRDs(t *testing.T) {
	for daemonSet, want := range map[string]bool{"anetd": false, "kindnet": true} {
		apply, err := ciliumCluster(t, daemonSet, "", "", nil).crds.DefinitionsToApply(t.Context(), func(progress.Step) {},
			crds.InstalledByUs)
		got := slices.ContainsFunc(apply, func(e kube.Entry) bool { return strings.HasSuffix(e.GetName(), crds.CiliumSuffix) })
		if err != nil || got != want || len(apply) == 0 {
			t.Errorf("with %s: %d CRDs, cilium.io among them: %t, error: %v", daemonSet, len(apply), got, err)
		}
	}
}
