package crds_test

import (
	"slices"
	"strings"
	"testing"

	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/progress"
)

func TestCiliumSubstitutesAreRecognized(t *testing.T) {
	all, err := crds.Shared()
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range all {
		if crds.IsCiliumSubstitute(e.Unstructured) != strings.HasSuffix(e.GetName(), crds.CiliumSuffix) {
			t.Errorf("%s: its schema must mention Causeway", e)
		}
	}
}

// On AKS and GKE, Cilium lacks some of its CRDs.
func TestCiliumKeepsItsCRDs(t *testing.T) {
	for daemonSet, want := range map[string]bool{"anetd": false, "kindnet": true} {
		manager := crds.NewManager(kubetest.Client(t, kubetest.WithCilium(daemonSet, "", "", nil)))
		apply, err := manager.DefinitionsToApply(t.Context(), func(progress.Step) {},
			crds.InstalledByUs)
		got := slices.ContainsFunc(apply, func(e kube.Entry) bool { return strings.HasSuffix(e.GetName(), crds.CiliumSuffix) })
		if err != nil || got != want || len(apply) == 0 {
			t.Errorf("with %s: %d CRDs, cilium.io among them: %t, error: %v", daemonSet, len(apply), got, err)
		}
	}
}
