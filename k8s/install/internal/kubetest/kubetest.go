// Package kubetest has a fake API server for the installer's tests, and objects for it.
package kubetest

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/kube"
)

// Node returns a Linux node as an item of a YAML list.
func Node(name, labels, spec, kernel string) string {
	return fmt.Sprintf("{metadata: {name: %s, labels: {kubernetes.io/hostname: %[1]s, kubernetes.io/os: linux, %s}}, spec: {%s}, status: {nodeInfo: {kernelVersion: %q}}}",
		name, labels, spec, kernel)
}

// ThreeNodes returns a list of nodes, with pod CIDRs in 10.244.0.0/16 if cidrs is set.
func ThreeNodes(labels string, cidrs bool) string {
	var nodes []string
	for i := range 3 {
		spec := ""
		if cidrs {
			spec = fmt.Sprintf("podCIDRs: [10.244.%d.0/24]", i)
		}
		nodes = append(nodes, Node(fmt.Sprint("n", i), labels, spec, "6.12.0"))
	}
	return "[" + strings.Join(nodes, ", ") + "]"
}

// DaemonSets returns a list of one DaemonSet, whose container has these fields.
func DaemonSets(name, container string) string {
	return "[{metadata: {name: " + name +
		", namespace: kube-system}, spec: {template: {spec: {containers: [{" + container + "}]}}}}]"
}

// Pods returns a list of one pod, on the node n0.
func Pods(address string) string {
	return "[{metadata: {name: web, namespace: default}, spec: {nodeName: n0}, status: {podIP: " + address + "}}]"
}

// Decoded parses YAML.
func Decoded[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text), &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// WithCilium returns more, a DaemonSet of that name, and a cilium-config with the data.
func WithCilium(daemonSet, tag, data string, more map[string]string) map[string]string {
	objects := map[string]string{
		"daemonsets": fmt.Sprintf("[{metadata: {name: %s, namespace: kube-system}, spec: {template: {spec: {containers: "+
			"[{name: cilium-agent, image: 'registry.example:5000/cilium:%s@sha256:00'}]}}}}]", daemonSet, tag),
		"cilium-config": "{apiVersion: v1, kind: ConfigMap, data: {" + data + "}}",
	}
	maps.Copy(objects, more)
	return objects
}

// Forbidden makes Serve respond with status 403.
const Forbidden = "forbidden"

// Serve serves YAML by the last element of a path: a list's items, or an object.
func Serve(t *testing.T, objects map[string]string) *rest.Config {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := path.Base(r.URL.Path)
		text := cmp.Or(objects[name], map[string]string{"nodes": "[]", "daemonsets": "[]"}[name])
		if text == "" {
			http.NotFound(w, r)
			return
		}
		if text == Forbidden {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		if name == "log" {
			w.Write([]byte(text))
			return
		}
		if text[0] == '[' {
			text = "{apiVersion: v1, kind: ThingList, items: " + text + "}"
		}
		body, err := yaml.YAMLToJSON([]byte(text))
		if err != nil {
			t.Error(err)
		}
		w.Header().Set("Content-Type", "application/json")
		if strings.Contains(text, "kind: Status") {
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
		w.Write(body)
	}))
	t.Cleanup(server.Close)
	return &rest.Config{Host: server.URL}
}

// Client returns a client of [Serve].
func Client(t *testing.T, objects map[string]string) *kube.Client {
	t.Helper()
	api, err := kube.Open(Serve(t, objects))
	if err != nil {
		t.Fatal(err)
	}
	return api
}

// RestrictedService returns the Service shop/pay and its HTTPRoute, and a RoutePolicy with these
// fields for the one whose kind is target.
func RestrictedService(target, fields string) map[string]string {
	return map[string]string{
		"routepolicies": `{apiVersion: causeway.io/v1, kind: RoutePolicyList, items: [{metadata: {namespace: shop,
			name: login}, spec: {targetRefs: [{kind: ` + target + `, name: pay}], ` + fields + "}}]}",
		"httproutes": `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRouteList, items: [{metadata: {namespace: shop,
			name: pay}, spec: {parentRefs: [{group: "", kind: Service, name: pay}], rules: [{backendRefs: [{name: pay, port: 80}]}]}}]}`,
		"services": `{apiVersion: v1, kind: ServiceList, items: [{spec: {ports: [{name: http, port: 80}]},
			metadata: {namespace: shop, name: pay}}]}`,
	}
}

// BasicAuth is an access control for [RestrictedService].
const BasicAuth = "basicAuth: {secretRef: {name: users}}"
