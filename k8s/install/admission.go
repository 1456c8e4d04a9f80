package install

import (
	"context"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apimachinery/pkg/util/version"
	"sigs.k8s.io/yaml"

	"causeway/k8s/relay"
)

const (
	admissionAPI = "admissionregistration.k8s.io/v1"
	// admissionSince is the first Kubernetes with ValidatingAdmissionPolicy v1.
	admissionSince = "1.30.0"
)

// readerPolicy limits what users with the ClusterRole ReaderName can write.
func readerPolicy() runtime.Object {
	spec := map[string]any{}
	utilruntime.Must(yaml.Unmarshal(relay.AdmissionPolicy, &spec)) // It is embedded.
	return admissionObject("ValidatingAdmissionPolicy", ReaderName, spec)
}

func readerPolicyBinding() runtime.Object { return policyBinding(ReaderName) }

func policyBinding(name string) runtime.Object {
	return admissionObject("ValidatingAdmissionPolicyBinding", name, map[string]any{
		"policyName": name, "validationActions": []any{"Deny"},
	})
}

func admissionObject(kind, name string, spec map[string]any) runtime.Object {
	e := ofKind(admissionAPI, kind)
	e.SetName(name)
	e.SetLabels(labels(""))
	e.Object["spec"] = spec
	return e.Unstructured
}

// isAdmission reports whether an object is an admission policy, or unsafe without one.
func isAdmission(e entry) bool { return e.GetAPIVersion() == admissionAPI || e.GetName() == taintName }

// supported removes the admission policy if the cluster is known to be too old
// for it, and reports that.
func (c *apiClient) supported(ctx context.Context, all []entry, report func(Step)) []entry {
	if !c.olderThan(ctx, admissionSince) {
		return all
	}
	report(Step{Object: "ValidatingAdmissionPolicy " + ReaderName, Did: Left, Text: fmt.Sprintf(
		"warning: not installed, as it requires Kubernetes %s; "+
			"without it, users with the ClusterRole %s can disrupt each other and fill the cluster's etcd, "+
			"and agents cannot remove a startup taint",
		admissionSince, ReaderName)})
	return slices.DeleteFunc(all, isAdmission)
}

// olderThan reports whether the API server is known to predate a version.
func (c *apiClient) olderThan(ctx context.Context, since string) bool {
	server, _ := c.version(ctx)
	v, err := version.ParseGeneric(server)
	return err == nil && v.LessThan(version.MustParseGeneric(since))
}
