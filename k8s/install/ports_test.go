package install

import (
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"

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

func TestAdmissionPolicyFollowsTheVersion(t *testing.T) {
	defer func(v common.KubeVersion) {
		common.DefaultCapabilities.KubeVersion = v
	}(common.DefaultCapabilities.KubeVersion)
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
		common.DefaultCapabilities.KubeVersion.Version = version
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
