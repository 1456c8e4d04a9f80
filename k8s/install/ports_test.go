package install

import (
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/chartutil"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/newnodes"
)

// clusterOf returns a client of [kubetest.Serve].
func clusterOf(t *testing.T, objects map[string]string) *Cluster {
	t.Helper()
	c, err := Open(kubetest.Serve(t, objects))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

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
		err := clusterOf(t, tc.objects).preflight.checkPorts(t.Context(), options.Options{
			Mode: options.ModeChained, VXLANPort: tc.port,
		})
		if (err == nil) != (tc.want == "") || (err != nil && !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

func TestAdmissionPolicyFollowsTheVersion(t *testing.T) {
	defer func(v chartutil.KubeVersion) {
		chartutil.DefaultCapabilities.KubeVersion = v
	}(chartutil.DefaultCapabilities.KubeVersion)
	for version, want := range map[string]bool{
		"v1.28.0": false, "v1.29.9-eks-1": false, "v1.30.0-gke.1": true, "v1.34.1+k3s1": true,
	} {
		warned := false
		text, err := clusterOf(t, map[string]string{"version": "gitVersion: " + version}).Manifest(t.Context(),
			sample.Minimal(), func(progress.Step) { warned = true })
		if got := strings.Contains(string(text), "ValidatingAdmissionPolicy"); err != nil || got != want ||
			warned == want {
			t.Errorf("%s: policy %v, warning %v, error %v", version, got, warned, err)
		}
		chartutil.DefaultCapabilities.KubeVersion.Version = version
		if _, got := render(t, sample.Minimal())["ValidatingAdmissionPolicy "+ReaderName]; got != want {
			t.Errorf("%s: policy in the chart %v", version, got)
		}

		chained := sample.Minimal()
		chained.Mode = options.ModeChained
		objects := render(t, chained)
		_, controller := objects["ClusterRoleBinding causeway-controller-taint"]
		_, agents := objects["ClusterRoleBinding "+newnodes.AgentBinding]
		if !controller || agents != want {
			t.Errorf("%s: the controller may patch Nodes: %v, and agents: %v", version, controller, agents)
		}
	}
}
