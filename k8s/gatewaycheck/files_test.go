package gatewaycheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/k8s/manifestfile"

	"golang.org/x/text/encoding/unicode"
	"sigs.k8s.io/yaml"
)

// ingress returns a manifest for the host NAME.test and the Service NAME. In the
// annotations, which are YAML in flow style, "@" is ingress-nginx's prefix.
func ingress(name, class, annotations string) string {
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: %[1]s
  annotations: {%[3]s}
spec:
  ingressClassName: %[2]q
  tls: [{hosts: [%[1]s.test], secretName: %[1]s-tls}]
  rules:
  - host: %[1]s.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {name: web}}}}
      - {path: /api, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 8080}}}}
`, name, class, strings.ReplaceAll(annotations, "@", nginxPrefix))
}

func checkText(t *testing.T, text string) *Report {
	t.Helper()
	r, err := Files(context.Background(), []string{"-"}, manifestfile.Options{Stdin: strings.NewReader(text)}, "shop")
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func encoded(v any) string {
	text, _ := json.Marshal(v)
	return string(text)
}

// expect compares "NAME=VERDICT" of each object, and looks for texts in the report.
func expect(t *testing.T, r *Report, verdicts string, texts ...string) {
	t.Helper()
	var got []string
	for _, o := range r.Objects {
		got = append(got, o.Name+"="+string(o.Verdict))
	}
	if strings.Join(got, " ") != verdicts {
		t.Errorf("got %v, want %s\n%s", got, verdicts, encoded(r))
	}
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(encoded(r), text) == absent {
			t.Errorf("want %q in the report: %t\n%s", text, !absent, encoded(r))
		}
	}
}

func TestVerdicts(t *testing.T) {
	r := checkText(t, ingress("a", "nginx", "@proxy-buffer-size: 8k")+
		ingress("b", "", "@proxy-cookie-path: / /b")+
		ingress("c", "traefik", `@configuration-snippet: "deny all;"`)+
		ingress("d", "cilium", "ingress.cilium.io/loadbalancer-mode: dedicated"))
	expect(t, r, "a=works b=differs c=closed d=works", "no replacement", "allowlist-source-range", `"source":"stdin:17"`,
		"ingress-nginx's ConfigMap was not found", "!causeway-ingress")
	if got := encoded(r.Objects[0].Assumed); got != `[{"kind":"Service","namespace":"shop","name":"a"},`+
		`{"kind":"Secret","namespace":"shop","name":"a-tls"}]` {
		t.Errorf("assumed %s", got)
	}
	if r.Passed(false) || r.Summary[Works] != 2 {
		t.Errorf("passed with %v", r.Summary)
	}
	r = checkText(t, ingress("b", "", "@limit-rate: '10'"))
	if !r.Passed(false) || r.Passed(true) {
		t.Error("a difference must fail only the strict check")
	}
}

func TestMissingObjectsAreAssumed(t *testing.T) {
	r := checkText(t, ingress("a", "nginx", "@auth-type: basic, @auth-secret: users, @custom-headers: headers")+
		ingress("b", "nginx", "@auth-type: basic, @auth-secret: map, @auth-secret-type: auth-map, @auth-tls-secret: shop/ca")+
		ingress("c", "nginx", "@auth-url: 'http://sso.auth.svc.cluster.local:9000/check'")+
		ingress("d", "nginx", "@auth-url: 'https://example.com/', @mirror-target: 'http://copy.shop.svc$request_uri'")+
		ingress("e", "nginx", "@auth-type: basic, @auth-secret: auth/users"))
	expect(t, r, "a=works b=works c=works d=works e=closed", "add a ReferenceGrant", `"namespace":"auth","name":"sso"`,
		`!"name":"example"`, "Secrets that are not in the files are assumed")
}

func TestObjectsInTheFilesAreChecked(t *testing.T) {
	r := checkText(t, ingress("a", "nginx", "")+ingress("b", "nginx", "@auth-type: basic, @auth-secret: users")+`---
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{name: web, port: 80}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {auth: "al:hunter2 !"}}
---
{apiVersion: v1, kind: Secret, metadata: {name: a-tls}, data: {tls.key: hunter2!}}
---
{apiVersion: v1, kind: Secret, metadata: {name: b-tls}, stringData: {{hunter2: x}: *hunter2}}
`)
	expect(t, r, "a=closed b=closed", "has no TCP port 8080", "must be base64", "!hunter2")
}

func TestClassesStaySeparate(t *testing.T) {
	same := func(name, class string) string {
		return strings.Replace(ingress("a", class, ""), "name: a\n", "name: "+name+"\n", 1)
	}
	expect(t, checkText(t, same("a", "inside")+same("b", "outside")+same("c", "inside")), "a=works b=works c=differs")
}

const nginxInstallation = `---
apiVersion: v1
kind: ConfigMap
metadata:
  name: inner-controller
  namespace: ingress-nginx
  labels: {app.kubernetes.io/name: ingress-nginx, app.kubernetes.io/instance: inner}
data: {global-auth-url: "https://sso.example/?key=hunter2", use-gzip: "true", enable-modsecurity: "false"}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: inner, labels: {app.kubernetes.io/instance: inner}}
spec: {controller: k8s.io/ingress-nginx}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: outer, labels: {app.kubernetes.io/instance: outer}}
spec: {controller: k8s.io/ingress-nginx}
`

func TestProtectionInTheConfigMap(t *testing.T) {
	r := checkText(t, nginxInstallation+ingress("a", "inner", "")+ingress("b", "outer", "")+
		ingress("c", "inner", "@enable-global-auth: 'false'")+ingress("d", "inner", "@auth-url: 'https://sso.example.com/'"))
	expect(t, r, "a=exposed b=works c=works d=works", "use-gzip", "RoutePolicy's forwardAuth", "!hunter2", "!modsecurity")
	if r.Passed(false) {
		t.Error("an exposed Ingress has passed")
	}
}

func TestARoutePolicyReplacesTheConfigMap(t *testing.T) {
	r := checkText(t, nginxInstallation+ingress("a", "inner", "")+ingress("b", "inner", "@auth-url: 'https://a.b.example/'")+`---
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: a}
spec:
  targetRefs: [{kind: Ingress, name: a}]
  forwardAuth: {url: "http://sso.shop.svc:4180/auth"}
  jwt: {providers: [{issuer: "https://sso.example", audiences: [shop], jwks: {configMapRef: {name: keys}}}]}
---
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: b}
spec: {targetRefs: [{kind: Ingress, name: b}], sourceRanges: {allow: [10/8]}}
`)
	expect(t, r, "a=works b=closed")
}

// envoyConfig redirects the Service NAME, with more HTTP filters and route fields.
func envoyConfig(name, filters, route string) string {
	return fmt.Sprintf(`---
apiVersion: cilium.io/v2
kind: CiliumEnvoyConfig
metadata: {name: %[1]s}
spec:
  services: [{name: %[1]s, ports: [8080]}]
  backendServices: [{name: v2, namespace: shop, number: ["9090"]}]
  resources:
  - "@type": type.googleapis.com/envoy.config.listener.v3.Listener
    name: web
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: web
          use_remote_address: true
          http_filters:
          %[2]s
          - name: envoy.filters.http.router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
          route_config:
            virtual_hosts:
            - {name: web, domains: ["*"], routes: [{match: {prefix: /}, route: {cluster: "shop/v2:9090"%[3]s}}]}
  - {"@type": type.googleapis.com/envoy.config.cluster.v3.Cluster, name: "shop/v2:9090", type: EDS}
`, name, filters, route)
}

func TestEnvoyConfigurations(t *testing.T) {
	const lua = `- {name: envoy.filters.http.lua, typed_config: {inline_code: "-- none", ` +
		`"@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua}}`
	r := checkText(t, envoyConfig("a", "", "")+envoyConfig("b", lua, "")+envoyConfig("c", "", ", no_such_field: 1"))
	expect(t, r, "a=works b=closed c=ignored", "route.no_such_field", `"name":"v2"`)
	if checkText(t, envoyConfig("c", "", ", no_such_field: 1")).Passed(false) {
		t.Error("a rejected configuration has passed")
	}
}

func TestFormsOfFiles(t *testing.T) {
	a := ingress("a", "nginx", "")
	b := ingress("b", "nginx", `@server-snippet: "deny all;"`)
	asJSON := func(manifest string) string {
		text, _ := yaml.YAMLToJSON([]byte(manifest))
		return string(text)
	}
	utf16 := func(order unicode.Endianness, bom unicode.BOMPolicy) string {
		text, _ := unicode.UTF16(order, bom).NewEncoder().String(strings.ReplaceAll(a+b, "\n", "\r\n"))
		return text
	}
	items := asJSON(a) + "," + asJSON(b)
	for name, text := range map[string]string{
		"CR":                  strings.ReplaceAll(a+b, "\n", "\r"),
		"concatenated BOMs":   "\ufeff" + a + "\ufeff" + b,
		"UTF-16":              utf16(unicode.LittleEndian, unicode.UseBOM),
		"Latin-1 and Ctrl-Z":  a + "# caf\xe9\n" + b + "\x1a",
		"directives and ends": "%YAML 1.1\n" + a + "...\n--- # empty\n" + b + "---",
		"helm template": "---\n# Source: x/templates/none.yaml\n" + a +
			"---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: a, name: a}}\n" +
			"---\n{apiVersion: config.openshift.io/v1, kind: Ingress, metadata: {name: cluster}}\n" + b,
		"List":       `{"apiVersion": "v1", "kind": "List", "items": [` + items + `], "metadata": {"resourceVersion": ""}}`,
		"JSON lines": asJSON(a) + "\n" + asJSON(b),
		"array":      "[" + items + "]",
		"typed list": `{"apiVersion": "networking.k8s.io/v1", "kind": "IngressList", "items": [` +
			strings.ReplaceAll(items, `"apiVersion":"networking.k8s.io/v1","kind":"Ingress",`, "") + `]}`,
		"a file twice": a + b + a,
	} {
		t.Run(name, func(t *testing.T) { expect(t, checkText(t, text), "a=works b=closed", `!"errors"`) })
	}
}

func TestMalformedInputNeverPasses(t *testing.T) {
	good := ingress("a", "nginx", "")
	for text, want := range map[string]string{
		"": "no Kubernetes objects",
		ingress("a", "nginx", "@ssl-redirect: true"):                            "put it in quotes",
		strings.Replace(good, "annotations:", "annotation:", 1):                 "metadata.annotation",
		strings.Replace(good, "networking.k8s.io/v1", "extensions/v1beta1", 1):  "use Ingress of networking.k8s.io/v1",
		strings.Replace(good, "kind: Ingress", "kind: Ingres", 1):               `the kind "Ingres"`,
		strings.Replace(good, "  name: a\n", "", 1):                             "has no name",
		strings.Replace(good, "  name: a", "\tname: a", 1):                      "stdin:5: it is indented with a tab",
		strings.Replace(good, "name: a\n", "name: {{ .Release.Name }}-a\n", 1):  "helm template",
		good + strings.TrimPrefix(ingress("b", "nginx", ""), "---\n"):           "two objects",
		good + ingress("a", "nginx", "@auth-url: 'https://login.example.com/'"): "is also in stdin:17",
	} {
		r := checkText(t, text)
		if r.Passed(false) || !strings.Contains(strings.Join(r.Errors, "\n"), want) {
			t.Errorf("got the errors %q, want %q for\n%s", r.Errors, want, text)
		}
	}
}

func TestDirectories(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"a.yaml": ingress("a", "nginx", ""), "deep/er/b.YML": ingress("b", "nginx", ""),
		".git/c.yaml": ingress("c", "nginx", ""), "d.yaml.bak": ingress("d", "nginx", ""),
		"values.yaml": "ingress: {enabled: true}", "tsconfig.json": "{ // not: JSON: at all\n",
	} {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	r, err := Files(context.Background(), []string{dir}, manifestfile.Options{}, "")
	if err != nil {
		t.Fatal(err)
	}
	expect(t, r, "a=works b=works", "tsconfig.json:1 was skipped", `"namespace":"default"`, `!"errors"`)
	if _, err := Files(context.Background(), []string{filepath.Join(dir, "nope")}, manifestfile.Options{}, ""); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing file gives %v", err)
	}
}
