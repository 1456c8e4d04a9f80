package install

import (
	"bytes"
	"fmt"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/lb/gateway"
)

// The setup hook runs "clustermesh prepare-cluster". Helm, Argo CD and Flux delete
// it afterwards, with its permissions. To kubectl apply it is an ordinary Job.
const (
	setupName      = "causeway-setup"
	setupComponent = "setup"
	setupEvents    = "pre-install,pre-upgrade,pre-rollback"
	// The value may be missing; see valueAt.
	generatesAuthority = `ne (dig "authority" "generate" true .Values.AsMap) false`
)

const setupHelpers = `{{- define "causeway.setupArgs" -}}
{{- if ` + generatesAuthority + ` }} --authority{{ end }}{{ if ` + gatewayEnabled + ` }} --gateway{{ end -}}
` + tlsInspectionTemplate + `
{{- end -}}
`

// hookParts returns the hooks, and the other objects that only the chart has.
func (v values) hookParts() []chartPart {
	crds, err := definitions()
	utilruntime.Must(err) // They are embedded.
	var names []string
	for _, e := range crds {
		names = append(names, e.GetName())
	}
	definitions := func(names []string, verbs ...string) rbacv1.PolicyRule {
		return named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, verbs...), names...)
	}
	class := func(verbs ...string) rbacv1.PolicyRule {
		return named(rule(gatewayGroup, []string{"gatewayclasses"}, verbs...), gateway.ClassName)
	}
	grant := func(name string, rules ...rbacv1.PolicyRule) []runtime.Object {
		binding := v.controllerClusterRoleBinding(name)
		binding.Subjects[0].Name = setupName
		return hook(setupEvents, 0, v.controllerClusterRole(name, rules), binding)
	}
	repairs, clusterRepairs := repairRules()
	namespace := v.namespaceObject()
	namespace.Annotations = retainAnnotations()
	return []chartPart{
		{`dig "createNamespace" false .Values.AsMap`, []runtime.Object{namespace}},
		{"", slices.Concat(
			hook(setupEvents, 0, v.serviceAccount(setupName, setupComponent), v.setupValuesObject()),
			grant(setupName, slices.Concat([]rbacv1.PolicyRule{
				definitions(names, "get", "create", "patch"), class("get", "list", "watch", "delete"),
			}, inspectionRules(), surveyRules(), keepAgentWritesRules(), clusterRepairs)...),
			hook(setupEvents, 0, v.grant(setupName+"-release", setupName, append(releaseRules(), repairs...)...)...),
			grant(setupName+"-policies", closureRules()...),
			showLog(hook(setupEvents, 1, v.setupJob())),
		)},
		{`eq .Values.mode "` + ModeChained + `"`, grant(setupName+"-plugins", pluginRules()...)},
		// Before Kubernetes 1.33, a dry run reveals the Service CIDRs. helm template
		// does not know the version.
		{"not .Values.serviceCIDRs",
			hook(setupEvents, 0, v.grant(setupName+"-probe", setupName, rule("", []string{"services"}, "create"))...)},
		// RBAC cannot restrict "create" to one name. Without update, patch and delete,
		// the Job cannot replace a CA.
		{generatesAuthority, hook(setupEvents, 0, v.grant(setupName, setupName,
			rule("", []string{"secrets"}, "create"), named(rule("", []string{"secrets"}, "get"), AuthorityName),
			named(rule("apps", []string{"statefulsets"}, "get"), StoreName))...)},
		{
			gatewayEnabled,
			grant(setupName+"-gateway", definitions(gatewayCRDNames(), "get", "list", "watch", "create", "patch"),
				class("create", "patch")),
		},
		{
			tlsInspectionEnabled,
			grant(setupName+"-tls-inspection", definitions([]string{grantCRD}, "get", "create", "patch")),
		},
		// The CLI deletes the generated Services when the gateway is disabled. A chart
		// cannot know that it was enabled, so the controller does.
		{"not " + gatewayEnabled, []runtime.Object{
			v.controllerClusterRole(ControllerName+"-leftovers",
				[]rbacv1.PolicyRule{rule("", []string{"services"}, "delete")}),
			v.controllerClusterRoleBinding(ControllerName + "-leftovers"),
		}},
	}
}

// nameAfterSpec appends a hash of the rendered spec to the setup Job's name. A
// Job is immutable, so kubectl apply needs a new name for a new image.
func nameAfterSpec(job []byte) []byte {
	head, spec, _ := bytes.Cut(job, []byte("\nspec:\n"))
	const include = `include "causeway.setupSpec" .`
	head = bytes.Replace(head, []byte("name: "+setupName),
		[]byte("name: "+setupName+"-{{ "+include+" | sha256sum | trunc 8 }}"), 1)
	return fmt.Appendf(nil, "%s\n{{- %s }}\n{{- define \"causeway.setupSpec\" }}\nspec:\n%s{{- end }}\n",
		head, include, spec)
}

// hook makes objects a Helm hook. Helm creates those of a lower weight first.
func hook(events string, weight int, objects ...runtime.Object) []runtime.Object {
	for _, object := range objects {
		object.(interface{ SetAnnotations(map[string]string) }).SetAnnotations(map[string]string{
			"helm.sh/hook": events, "helm.sh/hook-weight": fmt.Sprint(weight),
			"helm.sh/hook-delete-policy": "before-hook-creation,hook-succeeded",
		})
	}
	return objects
}

// retainAnnotations stop Helm, Argo CD and Flux from deleting an object that holds
// users' data.
func retainAnnotations() map[string]string {
	return map[string]string{
		"helm.sh/resource-policy": "keep", "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
		"kustomize.toolkit.fluxcd.io/prune": "disabled",
	}
}
