package manifest

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/k8s/manifestfile"
)

var application = []string{
	`{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {team: a}}}`,
	`{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {template: {metadata: {labels: {app: web}},
	  spec: {containers: [{ports: [{name: http, containerPort: 8080}], envFrom: [{secretRef: {name: web}}]}]}}}}`,
	`{apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {a: s3cret}}`,
	`{apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {a: b}}`,
	`{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}`,
	`{apiVersion: multicluster.x-k8s.io/v1alpha1, kind: ServiceExport, metadata: {name: web}}`,
	`{apiVersion: v1, kind: Service, metadata: {name: db, namespace: shop}, spec: {ports: [{port: 5432}]}}`,
	`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: db-1, labels: {kubernetes.io/service-name: db}},
	  addressType: IPv4, ports: [{port: 5432}], endpoints: [{addresses: [192.0.2.1]}]}`,
	`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: db-2, labels: {kubernetes.io/service-name: db}},
	  addressType: IPv4, ports: [{port: 5432}], endpoints: [{addresses: [192.0.2.2]}]}`,
	`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}, policyTypes: [Ingress]}}`,
	`{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: allow}, spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}}`,
	`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: web},
	  spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`,
	`{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge}}`,
}

func parseFiles(t *testing.T, stdin string, paths ...string) (*Set, error) {
	t.Helper()
	in, err := manifestfile.Read(t.Context(), paths, manifestfile.Options{Stdin: strings.NewReader(stdin)})
	if err != nil {
		t.Fatal(err)
	}
	if err := in.Err(); err != nil {
		return nil, err
	}
	return Parse(in.Items, Options{Parts: All, Namespace: "shop", Applying: true})
}

// received describes what an agent makes of the set's requests, in a fixed order.
func received(t *testing.T, set *Set) (lines []string) {
	t.Helper()
	add := func(v any) {
		text, _ := json.Marshal(v)
		lines = append(lines, string(text))
	}

	for _, part := range []Parts{Policies, Gateways, Services} {
		body := set.Request(part, func(*Object) bool { return true })
		got, err := ParseRequest(strings.NewReader(string(body)), Options{Parts: part})
		if err != nil {
			t.Fatalf("%v in %s", err, body)
		}

		for _, s := range got.Services {
			add(s)
		}
		for _, d := range got.Policies {
			add(d)
		}
		for _, k := range got.Keys {
			add(k)
		}
		for _, o := range got.Gateway {
			add(o)
		}
	}

	for _, o := range set.Skipped {
		add("skipped " + o.Kind + " " + o.ID.Name)
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

func join(objects []string) string {
	return strings.ReplaceAll(strings.Join(objects, "\n---\n"), "\t", "")
}

func TestApplicationFile(t *testing.T) {
	set, err := parseFiles(t, join(application), "-")
	if err != nil {
		t.Fatal(err)
	}

	got := strings.Join(received(t, set), "\n")
	for _, want := range []string{
		`"skipped Deployment web"`, `"skipped Gateway edge"`, `"skipped Secret web"`, `"name":"users"`,
		`"name":"web"},"global":true,"shared":true`, `"targetPort":8080,"targetName":"http"`, "192.0.2.1", "192.0.2.2",
		`"kind":"NetworkPolicy","namespace":"shop","name":"deny"`, `"kind":"HTTPRoute"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%s is missing in:\n%s", want, got)
		}
	}
	if strings.Contains(got, "s3cret") {
		t.Errorf("the workload's password is sent:\n%s", got)
	}
}

// encodeGroup writes objects in one of the forms that a file can have.
func encodeGroup(random *rand.Rand, objects []string) string {
	var items []string
	for _, o := range objects {
		text, _ := yaml.YAMLToJSON([]byte(join([]string{o})))
		items = append(items, string(text))
	}
	toYAML := func(text string) string {
		block, _ := yaml.JSONToYAML([]byte(text))
		return string(block)
	}
	list := `{"apiVersion":"v1","kind":"List","items":[` + strings.Join(items, ",") + `]}`

	switch random.IntN(6) {
	case 0:
		return list
	case 1:
		return toYAML(list)
	case 2:
		return toYAML(`{"apiVersion":"v1","kind":"List","items":[` + list + `]}`)
	case 3:
		return strings.Join(items, "\n")
	case 4:
		return "\ufeff" + strings.ReplaceAll(join(objects), "\n", "\r\n")
	}

	for i, item := range items {
		items[i] = toYAML(item)
	}
	return "---\n" + strings.Join(items, "---\n# empty\n---\n")
}

func TestResultDoesNotDependOnFiles(t *testing.T) {
	whole, err := parseFiles(t, join(application), "-")
	if err != nil {
		t.Fatal(err)
	}
	want := received(t, whole)

	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		objects := append(slices.Clone(application), application[random.IntN(len(application))])
		random.Shuffle(len(objects), func(i, j int) { objects[i], objects[j] = objects[j], objects[i] })

		dir := t.TempDir()
		var paths []string
		stdin := ""
		for n := 0; len(objects) > 0; n++ {
			size := 1 + random.IntN(min(len(objects), 5))
			text := encodeGroup(random, objects[:size])
			objects = objects[size:]

			path := filepath.Join(dir, fmt.Sprint(n, ".yaml"))
			file := path
			switch place := random.IntN(3); {
			case place == 0 && stdin == "":
				stdin = text
				paths = append(paths, "-")
				continue
			case place == 1:
				path = filepath.Join(dir, fmt.Sprint(n))
				file = filepath.Join(path, "below", "a"+[]string{".yaml", ".yml", ".json"}[random.IntN(3)])
			}

			if os.MkdirAll(filepath.Dir(file), 0o700) != nil || os.WriteFile(file, []byte(text), 0o600) != nil {
				t.Fatal("cannot write", file)
			}
			paths = append(paths, path)
		}

		set, err := parseFiles(t, stdin, paths...)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if got := received(t, set); !slices.Equal(got, want) {
			t.Fatalf("seed %d:\n got %s\nwant %s", seed, got, want)
		}
	}
}

func TestWhatIsNotSkipped(t *testing.T) {
	const secret = "{apiVersion: v1, kind: Secret, metadata: {name: a}, "
	const policy = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata:\n  name: deny\nspec:\n  podSelector: {}\n"

	for text, want := range map[string]string{
		strings.Replace(policy, "NetworkPolicy", "NetworkPolcy", 1):                                                        `stdin:2: NetworkPolcy: kind: "NetworkPolcy" is not known: did you mean NetworkPolicy?`,
		strings.Replace(policy, "k8s.io/", "k8s.oi/", 1):                                                                   "use networking.k8s.io/v1",
		strings.Replace(policy, "networking.k8s.io/v1", "projectcalico.org/v3", 1):                                         "skipping it would drop an access control",
		strings.Replace(policy, "kind: NetworkPolicy\n", "", 1):                                                            "it has no kind",
		strings.Replace(policy, "deny", "${APP}-db", 1):                                                                    "stdin:4: NetworkPolicy ${APP}-db: the variable ${APP} is not filled in",
		strings.Replace(policy, "deny", "deny\n  namespace: other", 1):                                                     "omit --namespace",
		policy + "  podSelector: {matchLabels: {a: b}}\n":                                                                  `stdin:7: NetworkPolicy deny: the key "podSelector" is repeated`,
		policy + "  ingres: []\n":                                                                                          "stdin:7: NetworkPolicy shop/deny: spec.ingres",
		policy + "---\n" + policy + "  ingress: [{}]\n":                                                                    "stdin:8: NetworkPolicy shop/deny: it is declared twice, and differently in stdin:1",
		"{apiVersion: kustomize.config.k8s.io/v1beta1, kind: Kustomization}":                                               "use kubectl kustomize",
		strings.Replace(policy, "NetworkPolicy", "NetworkPolicies", 1):                                                     "did you mean NetworkPolicy?",
		"{apiVersion: gateway.networking.k8s.io/v1, kind: RoutePolicy, metadata: {name: a}}":                               "use causeway.io/v1",
		"{apiVersion: gateway.kgateway.dev/v1, kind: TrafficPolicy, spec: {targetRefs: [{kind: HTTPRoute}], extAuth: {}}}": "drop an access control",
		join([]string{application[1], "{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: a}, " +
			"spec: {endpointSelector: {}, ingressDeny: [{toPorts: [{ports: [{port: http}]}]}]}}"}): "it names the port http",
		join([]string{application[1], policy + "  ingress: [{ports: [{port: http}]}]"}): "use the number 8080",
		join([]string{
			strings.Replace(application[1], "containers", "initContainers", 1), policy + "  ingress: [{ports: [{port: http}]}]",
		}): "use the number 8080",
		secret + "data: {a: s3cret!}}":                "data.a must be base64",
		secret + "stringdta: {a: s3cret}}":            "did you mean stringData?",
		secret + "stringData: {a: s3cret}, sops: {}}": "it is encrypted",
		"{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {name: a}, spec: {}}": "required",
	} {
		_, err := parseFiles(t, text, "-")
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "s3cret") {
			t.Errorf("%s:\n got %s\nwant %s", text, got, want)
		}
	}

	root := "{apiVersion: v1, kind: Secret, metadata: {name: causeway-inspection-root, namespace: causeway}}"
	_, err := ParseRequest(strings.NewReader(root), Options{Parts: Policies, Cluster: "east"})
	if !strings.Contains(fmt.Sprint(err), "reserved") {
		t.Errorf("applying the inspection root: %v", err)
	}
}

func TestAnnotationsAmongTheLabels(t *testing.T) {
	for key, warns := range map[string]bool{"service.cilium.io/global": true, "causeway.io/l7-timeout": true, "app": false} {
		set, err := ParseServices([]byte("{apiVersion: v1, kind: Service, metadata: {name: a, labels: {" + key + ": x}}, " +
			"spec: {selector: {a: b}, ports: [{port: 80}]}}"))
		if err != nil {
			t.Fatal(err)
		}

		if got := fmt.Sprint(set.Services[0].Warnings); strings.Contains(got, "has no effect as a label") != warns {
			t.Errorf("%s: got the warnings %s", key, got)
		}
	}
}

func TestProtectionsAmongTheLabels(t *testing.T) {
	for _, label := range []string{`service.cilium.io/shared: "false"`, "causeway.io/failover: east", "causeway.io/only-clusters: eu"} {
		_, err := ParseServices([]byte("{apiVersion: v1, kind: Service, metadata: {name: a, labels: {" + label + "}}, " +
			"spec: {selector: {a: b}, ports: [{port: 80}]}}"))
		if !strings.Contains(fmt.Sprint(err), "move it to metadata.annotations") {
			t.Errorf("%s: got %v", label, err)
		}
	}

	const namespace = `{apiVersion: v1, kind: Namespace, metadata: {name: a, labels: {clustermesh.cilium.io/global: "false"}}}`
	set, err := ParseRequest(strings.NewReader(namespace), Options{Parts: Policies, Cluster: "east"})
	if err != nil || !set.Policies[0].Local {
		t.Errorf("a Namespace: got %+v, %v", set, err)
	}
}
