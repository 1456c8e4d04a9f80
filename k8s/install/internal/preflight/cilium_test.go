package preflight

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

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
		err := withCilium(t, "cilium", c.tag, c.config, c.more).CheckCilium(t.Context(), o)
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
		cluster := withCilium(t, "cilium", "", "clustermesh-enable-mcs-api: 'true'",
			map[string]string{"clustermesh-apiserver": "{apiVersion: v1, kind: Service}", "v1beta1": c.resources})
		err := cluster.CheckCilium(t.Context(), options.Options{Mode: options.ModeChained, RouteByAddress: true, Standby: c.standby})
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
