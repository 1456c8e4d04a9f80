package install

import (
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/deploy/helm"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/internal/ports"
	"causeway/internal/upgrade"
	"causeway/k8s/boot"
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/newnodes"
	"causeway/k8s/nodeauth"
	"causeway/k8s/nodecidrs"
	"causeway/k8s/watch"
	"causeway/lb/gateway"
	"causeway/observe/api"
	"causeway/policy/inspection"
)

// objectOf returns one of the CLI's objects, by its kind and name.
func objectOf[T any](t *testing.T, o options.Options, kind, name string) *T {
	t.Helper()
	all, err := chart.Entries(o)
	if err != nil {
		t.Fatal(err)
	}

	for _, e := range all {
		if e.GetKind() == kind && e.GetName() == name {
			return new(kubetest.Decoded[T](t, jsontree.Text(e.Object)))
		}
	}
	t.Fatalf("there is no %s %s", kind, name)
	return nil
}

// podOf returns the pod template of a component.
func podOf(t *testing.T, o options.Options, component string) corev1.PodTemplateSpec {
	t.Helper()
	workloads, err := chart.Workloads(o)
	if err != nil {
		t.Fatal(err)
	}

	for _, object := range workloads {
		workload := kubetest.Decoded[struct {
			Spec struct{ Template corev1.PodTemplateSpec }
		}](t, jsontree.Text(object))
		if workload.Spec.Template.Labels[naming.LabelComponent] == component {
			return workload.Spec.Template
		}
	}
	t.Fatalf("there is no workload of the component %s", component)
	return corev1.PodTemplateSpec{}
}

func configOf(t *testing.T, o options.Options) string {
	t.Helper()
	config, err := AgentConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	return config
}

// controllerAccess returns the ClusterRoles of a controller that serves the gateway, and their bindings.
func controllerAccess(o options.Options) []runtime.Object {
	o.Gateway.Enabled = true
	objects, err := chart.Render(o, nil, "controller/rbac.yaml", "controller/gateway.yaml")
	utilruntime.Must(err)

	return slices.DeleteFunc(objects, func(object runtime.Object) bool {
		return !strings.HasPrefix(object.GetObjectKind().GroupVersionKind().Kind, "ClusterRole")
	})
}

// templateSources returns the text of the chart's templates, by their paths.
func templateSources(t *testing.T) map[string]string {
	t.Helper()
	sources := map[string]string{}
	err := fs.WalkDir(helm.Files, "causeway/templates", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := helm.Files.ReadFile(path)
		sources[path] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sources
}

// A template takes a misspelled value for one that is unset.
func TestTemplatesUseOnlyDeclaredValues(t *testing.T) {
	reference := regexp.MustCompile(`\.Values((?:\)?\.\w+)+)`)
	for file, text := range templateSources(t) {
		for _, match := range reference.FindAllStringSubmatch(text, -1) {
			name := strings.ReplaceAll(match[1], ")", "")[1:]
			isKnown := installopt.ByValue(name).Value != "" || len(installopt.Children(name)) > 0
			if !isKnown && upgrade.CheckValue(name) == nil {
				t.Errorf("%s: there is no value %s", file, name)
			}
		}
	}
}

// The programs look for these names, paths and ports, which the templates spell out.
func TestTemplatesAgreeWithTheConstants(t *testing.T) {
	all := fmt.Sprint(templateSources(t))
	for _, constant := range []any{
		AgentName, StoreName, ControllerName, AuthorityName, OptionsName, DNSName, WorkloadCAName, UIFlowsProxy,
		ReaderName, OperatorName, naming.Quota, mirrorRoleName, naming.NetworkCondition, ExternalCIDRsEnv, EnvStage,
		path.Dir(ControllerSocket), options.DefaultCNIBinDir, options.DefaultCNIConfDir, detect.GKEBinDir, detectedKey, crds.GrantName,
		installopt.DefaultImage, installopt.SecretsDir, helmvalues.DetectedEnv, api.DefaultSocket,
		ports.VXLAN, ports.WireGuard, ports.WireGuard2, ports.PolicyProxy, ports.Hubble, ports.UIAgent, ports.OIDC, ports.GlobalDNS,
		watch.TransitService, watch.GlobalDNSService, nodeauth.TrustBundleName, nodeauth.FederationName, nodeauth.RevokedNodesName,
		watch.UpgradeBindingName, boot.TaintNotReady, boot.TaintNotReadyAutoscaler, boot.TaintCiliumNotReady,
		etcdkeeper.StateName, etcdkeeper.SpecKey, etcdkeeper.Env, etcdkeeper.HoldLabel, etcdkeeper.AutoscalerStatus,
		plan.DataRoot, plan.PodName(plan.MaxSlots - 1), plan.ClaimName(plan.MaxSlots - 1),
		newnodes.AgentBinding, newnodes.Taint.Key, newnodes.Taint.Value, nodecidrs.Name, nodeapi.DirectoryName,
		cilium.ConfigName, cilium.HandoverName, cilium.MeshService, inspection.RootName, inspection.BundleName,
		svid.DefaultCSIDriver, svid.DefaultKubeletDir, upstream.VaultTokenDir, gateway.IngressControllerName,
		upgrade.CheckValue("masqueradePeers").Error()[:60],
	} {
		if !strings.Contains(all, fmt.Sprint(constant)) {
			t.Errorf("no template has %v", constant)
		}
	}
}

func storedOf(t *testing.T, o options.Options) string {
	t.Helper()
	object, err := o.ConfigMap()
	if err != nil {
		t.Fatal(err)
	}
	return object.Data[options.StoredKey]
}

func TestAgentsRestartWhenTheirConfigurationChanges(t *testing.T) {
	hash := func(o options.Options) string {
		return podOf(t, o, naming.AgentComponent).Annotations["causeway.io/config"]
	}
	o := sample.Minimal()
	before := hash(o)

	o.Image = "example.com/causeway:v2"
	if hash(o) != before {
		t.Error("the hash has changed without the configuration")
	}
	o.Limits.Backends = 1000
	if hash(o) == before {
		t.Error("the configuration has changed without the hash")
	}
}
