package install

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
)

// everyCiliumField has the fields of Cilium 1.20, and those that it has dropped.
// Keys of one letter are free-form.
const everyCiliumField = `{
  endpointSelector: {matchLabels: {a: b, c: null}, matchExpressions: [{key: a, operator: In, values: [b]}]},
  description: a, labels: [{a: b}], log: {a: b}, enableDefaultDeny: {ingress: true, egress: false},
  ingress: [{}, {fromEndpoints: [{}, {matchLabels: {a: b}}], fromNodes: [{}], fromEntities: [world], fromCIDR: [10.0.0.0/8],
    fromCIDRSet: [{cidr: 10.0.0.0/8, except: [], cidrGroupRef: a, cidrGroupSelector: {}}], fromGroups: [{a: {b: c}}], fromRequires: [{}],
    authentication: {mode: required}, icmps: [{}, {fields: [{type: 8, family: IPv4}]}]}],
  egress: [{toEndpoints: [], toNodes: [], toEntities: [], toCIDR: [], toCIDRSet: [], toGroups: [], toRequires: [],
    toFQDNs: [{matchName: a}, {matchPattern: b}],
    toServices: [{k8sService: {serviceName: a, namespace: b}}, {k8sServiceSelector: {selector: {}, namespace: b}}],
    toPorts: [{ports: [{port: "80", endPort: 90, protocol: tcp}, {protocol: VRRP}], serverNames: [a],
      listener: {a: b}, terminatingTLS: {secret: {name: a}}, originatingTLS: {secret: {namespace: a, name: a}, trustedCA: a, certificate: a, privateKey: a},
      rules: {dns: [{matchName: a}], kafka: [{a: b}], l7proto: a, l7: [{a: b}],
        http: [{}, {method: a, host: a, path: a, headers: [a], headerMatches: [{name: a, value: b, mismatch: ADD, secret: {name: a}}]}]}}]}],
  ingressDeny: [{fromEntities: [all]}], egressDeny: [{toPorts: [{ports: [{port: 80}]}]}]}`

func TestCiliumCRDsRejectTyposWithoutPruning(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	config := rest.CopyConfig(startControlPlane(t).admin)
	config.QPS = -1
	client := dynamic.NewForConfigOrDie(config)
	resource := func(kind string) dynamic.ResourceInterface {
		plural := strings.Replace(strings.ToLower(kind)+"s", "policys", "policies", 1)
		r := client.Resource(schema.GroupVersionResource{Group: "cilium.io", Version: "v2", Resource: plural})
		if kind == "CiliumNetworkPolicy" || kind == "CiliumLocalRedirectPolicy" {
			return r.Namespace("default")
		}
		return r
	}
	create := func(kind, name, body string, dryRun ...string) (*unstructured.Unstructured, error) {
		var o unstructured.Unstructured
		if err := yaml.Unmarshal([]byte("{apiVersion: cilium.io/v2, kind: "+kind+", metadata: {name: "+name+"}, "+body+
			"}"), &o); err != nil {
			t.Fatal(err)
		}
		got, err := resource(kind).Create(t.Context(), &o, metav1.CreateOptions{
			DryRun: dryRun, FieldValidation: metav1.FieldValidationIgnore,
		})
		if err == nil && (!reflect.DeepEqual(got.Object["spec"], o.Object["spec"]) ||
			!reflect.DeepEqual(got.Object["specs"], o.Object["specs"])) {
			t.Errorf("%s was changed to %v", body, got)
		}
		return got, err
	}

	// The previous release accepted anything.
	const cnp, typos = "CiliumNetworkPolicy", "spec: {endpointSelector: {matchLabel: {a: b}}, ingress: [{toPort: [{}]}, {toPorts: [{ports: [{endPort: '1'}]}]}]}"
	anything := []byte(`{"type": "object", "x-kubernetes-preserve-unknown-fields": true}`)
	applyCiliumCRDs(t, client, regexp.MustCompile(`[A-Z]+_SCHEMA`).ReplaceAll(crds.CiliumTemplate, anything))
	var stored *unstructured.Unstructured
	testenv.Within(t, 2*time.Minute, "a policy with typos is stored",
		func() bool { stored, _ = create(cnp, "stored", typos); return stored != nil })
	applyCiliumCRDs(t, client, crds.Cilium())

	for _, c := range [][2]string{
		{cnp, "spec: " + everyCiliumField},
		{"CiliumClusterwideNetworkPolicy", "specs: [" + everyCiliumField + "]"},
		{"CiliumClusterwideNetworkPolicy", `spec: {nodeSelector: {matchLabels: {a: b, c: null},
			matchExpressions: [{key: a, operator: In, values: [b]}, {key: a, operator: Exists}]}, ingress: [{}]}`},
		{"CiliumCIDRGroup", "spec: {externalCIDRs: [10.0.0.0/8, 192.0.2.1, '2001:db8::/32']}"},
		{"CiliumLocalRedirectPolicy", `spec: {skipRedirectFromBackend: true, description: "",
			redirectFrontend: {serviceMatcher: {serviceName: a, namespace: b, toPorts: [{port: "53", protocol: UDP, name: c}]}},
			redirectBackend: {localEndpointSelector: {matchLabels: {a: b}}, toPorts: [{port: "53", protocol: TCP}]}}`},
	} {
		kind := c[0]
		body := c[1]
		try := func(body string) error { _, err := create(kind, "tried", body, metav1.DryRunAll); return err }
		testenv.Within(t, 2*time.Minute, "the schema is served", func() bool { return apierrors.IsInvalid(try(typos)) })
		if err := try(body); err != nil {
			t.Errorf("a valid %s is rejected: %v", kind, err)
		}
		for _, at := range regexp.MustCompile(`\b[a-zA-Z]\w+`).FindAllStringIndex(body, -1) {
			if word := body[at[0]:at[1]]; word != "null" {
				err := try(body[:at[1]] + "x" + body[at[1]:])
				if !apierrors.IsInvalid(err) {
					t.Errorf("%s with %sx: got %v, want it rejected", kind, word, err)
				}
			}
		}
	}

	// Agents would enforce these on no node.
	for _, selector := range []string{
		"{}, endpointSelector: {}", "{matchLabels: {a: true}}", "{matchExpressions: [{key: a, operator: In}]}",
		"{matchExpressions: [{key: a, operator: Exists, values: [b]}]}", "{matchExpressions: [{key: '', operator: Exists}]}",
	} {
		_, err := create("CiliumClusterwideNetworkPolicy", "open", "spec: {ingress: [{}], nodeSelector: "+selector+"}", metav1.DryRunAll)
		if !apierrors.IsInvalid(err) {
			t.Errorf("nodeSelector: %s: got %v, want it rejected", selector, err)
		}
	}

	if _, err := create(cnp, "indented",
		"spec: {endpointSelector: {}, ingress: [{}]}, egress: [{}]"); !apierrors.IsInvalid(err) {
		t.Errorf("rules outside of the spec: got %v, want them rejected", err)
	}

	got, err := resource(cnp).Get(t.Context(), "stored", metav1.GetOptions{})
	if err != nil || !reflect.DeepEqual(got.Object["spec"], stored.Object["spec"]) {
		t.Errorf("the stored policy must keep its typos: %v, %v", got, err)
	}
	fix := []byte(`{"spec": {"endpointSelector": {"matchLabel": null}, "ingress": [{}]}}`)
	if _, err := resource(cnp).Patch(t.Context(), "stored", types.MergePatchType, fix,
		metav1.PatchOptions{}); err != nil {
		t.Errorf("correcting the stored policy: %v", err)
	}
	status := []byte(`{"status": {"conditions": [{"type": "Valid", "status": "True"}]}}`)
	got, err = resource(cnp).Patch(t.Context(), "stored", types.MergePatchType, status, metav1.PatchOptions{}, "status")
	if err != nil || got.Object["status"] == nil {
		t.Errorf("writing the status: %v, %v", got, err)
	}
}

func applyCiliumCRDs(t *testing.T, client dynamic.Interface, manifests []byte) {
	t.Helper()
	crds := client.Resource(schema.GroupVersionResource{
		Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions",
	})
	for text := range strings.SplitSeq(string(manifests), "\n---\n") {
		if len(text) > 200<<10 {
			t.Errorf("a CRD of %d bytes may not fit into the annotation of kubectl apply", len(text))
		}
		var crd unstructured.Unstructured
		if err := yaml.Unmarshal([]byte(text), &crd); err != nil {
			t.Fatal(err)
		}
		if _, err := crds.Apply(t.Context(), crd.GetName(), &crd,
			metav1.ApplyOptions{FieldManager: kube.FieldManager}); err != nil {
			t.Fatal(err)
		}
	}
}
