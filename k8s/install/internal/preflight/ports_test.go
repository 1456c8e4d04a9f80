package preflight

import (
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestPreflightFindsPortConflicts(t *testing.T) {
	type objects = map[string]string
	const pool = "[{metadata: {name: pool}, spec: {vxlanMode: CrossSubnet}}]"
	const moved = "[{metadata: {name: default}, spec: {vxlanPort: 4799}}]"
	daemon := func(name, env string) string {
		return "[{metadata: {name: " + name + ", namespace: net}, spec: {template: {spec: {containers: [{env: [" + env +
			"]}], volumes: [{configMap: {name: cfg}}]}}}}]"
	}
	config := func(data string) string { return "{apiVersion: v1, kind: ConfigMap, data: {" + data + "}}" }
	for name, tc := range map[string]struct {
		objects objects
		port    uint16
		want    string
	}{
		"no plugin":          {nil, 0, ""},
		"narrow RBAC":        {objects{"ippools": kubetest.Forbidden, "felixconfigurations": kubetest.Forbidden, "daemonsets": kubetest.Forbidden}, 0, ""},
		"hidden ConfigMap":   {objects{"daemonsets": daemon("kube-flannel-ds", ""), "cfg": kubetest.Forbidden}, 0, ""},
		"hidden IPPools":     {objects{"ippools": kubetest.Forbidden, "nodes": "[{metadata: {name: a, annotations: {projectcalico.org/IPv4VXLANTunnelAddr: 10.0.0.1}}}]"}, 0, "Node a"},
		"Calico VXLAN":       {objects{"ippools": pool}, 0, "4789 is used by Calico's VXLAN (IPPool pool)"},
		"Causeway moved":     {objects{"ippools": pool}, 4799, ""},
		"Calico moved":       {objects{"ippools": pool, "felixconfigurations": moved}, 0, ""},
		"both moved":         {objects{"ippools": pool, "felixconfigurations": moved}, 4799, "--vxlan-port 4800"},
		"Calico environment": {objects{"ippools": pool, "felixconfigurations": moved, "daemonsets": daemon("calico-node", "{name: FELIX_VXLANPORT, value: '4789'}")}, 0, "Calico"},
		"Calico IPIP":        {objects{"ippools": "[{spec: {ipipMode: Always, vxlanMode: Never}}]", "daemonsets": daemon("calico-node", "")}, 0, ""},
		"Calico starting":    {objects{"daemonsets": daemon("calico-node", "{name: CALICO_IPV4POOL_VXLAN, value: Always}")}, 0, "Calico"},
		"Calico eBPF":        {objects{"felixconfigurations": "[{metadata: {name: default}, spec: {bpfEnabled: true}}]"}, 0, "Calico"},
		"Calico on a Node":   {objects{"nodes": "[{metadata: {name: a, annotations: {projectcalico.org/IPv6VXLANTunnelAddr: 'fd00::1'}}}]"}, 0, "Node a"},
		"Flannel":            {objects{"daemonsets": daemon("kube-flannel-ds", ""), "cfg": config(`net-conf.json: '{"Backend":{"Type":"vxlan"}}'`)}, 0, ""},
		"Flannel on 4789":    {objects{"daemonsets": daemon("kube-flannel-ds", ""), "cfg": config(`net-conf.json: '{"Backend":{"Type":"vxlan","Port":4789}}'`)}, 0, "Flannel"},
		"k3s":                {objects{"nodes": "[{metadata: {name: a, annotations: {flannel.alpha.coreos.com/backend-type: vxlan}}}]"}, 8472, "Flannel"},
		"Antrea VXLAN":       {objects{"daemonsets": daemon("antrea-agent", ""), "cfg": config(`antrea-agent.conf: 'tunnelType: vxlan'`)}, 0, "Antrea"},
		"Cilium WireGuard":   {objects{"daemonsets": daemon("cilium", ""), "cilium-config": config(`enable-wireguard: 'true'`)}, 0, "51871"},
	} {
		err := checkerOf(t, tc.objects).checkPorts(t.Context(), options.Options{
			Mode: options.ModeChained, VXLANPort: tc.port,
		})
		if (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}
