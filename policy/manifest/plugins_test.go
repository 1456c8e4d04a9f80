package manifest

import (
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/policy"
)

// isolatedBy lists the test's pods that a plugin's object isolates, each with "<" for
// ingress and ">" for egress.
func isolatedBy(t *testing.T, kind, namespace string, spec any) string {
	t.Helper()
	i := slices.IndexFunc(PluginTypes, func(t PluginType) bool { return t.Kind == kind })
	d := PluginTypes[i].Read("east", namespace, "test", spec)
	p, err := Parse(&d)
	if err != nil || !d.IsPolicy() || d.Exported() {
		t.Fatalf("%+v: %v", d, err)
	}

	var names []string
	for _, pod := range []struct{ app, namespace, team string }{{"web", "shop", "a"}, {"db", "shop", "a"}, {"job", "batch", "b"}} {
		end := policy.End{
			Kind: policy.Pod, Cluster: "east", Namespace: map[string]string{"team": pod.team},
			Labels: map[string]string{"app": pod.app, identity.NamespaceLabel: pod.namespace, policy.ServiceAccountLabel: pod.app},
		}
		peer := policy.End{Kind: policy.Pod, Cluster: "west"}
		name := pod.app
		if !policy.Decide([]*policy.Policy{p}, policy.Ingress, &policy.Connection{From: peer, To: end}).Allowed {
			name += "<"
		}
		if !policy.Decide([]*policy.Policy{p}, policy.Egress, &policy.Connection{From: end, To: peer}).Allowed {
			name += ">"
		}
		if name != pod.app {
			names = append(names, name)
		}
	}
	return strings.Join(names, " ")
}

const (
	calicoGlobal = "GlobalNetworkPolicy.crd.projectcalico.org"
	antreaGlobal = "ClusterNetworkPolicy.crd.antrea.io"
	eks          = "ApplicationNetworkPolicy.networking.k8s.aws"
	eksGlobal    = "ClusterNetworkPolicy.networking.k8s.aws"
)

func TestCalicoSelectors(t *testing.T) {
	const all = "web db job"
	for selector, want := range map[string]string{
		``: all, `all()`: all, `!all()`: "", `has(app)`: all, `!has(app)`: "", `has(kubernetes.io/hostname)`: "",
		`app == 'web'`: "web", `app=="web"`: "web", `app != 'web'`: "db job", `other != 'x'`: all,
		`app in {'web', "db"}`: "web db", `app not in {'web'}`: "db job", `app in {}`: "", `app not in {}`: all,
		`app == 'job' || app == 'web' && has(other)`:         "job",
		`(app == 'job' || app == 'web') && !has(other)`:      "web job",
		`!(app == 'job' || app == 'web')`:                    "db",
		`!(has(app) && app != 'db')`:                         "db",
		`!!app == 'db'`:                                      "db",
		`projectcalico.org/namespace == 'batch'`:             "job",
		`!has(projectcalico.org/namespace)`:                  "",
		`projectcalico.org/serviceaccount == 'db'`:           "db",
		`projectcalico.org/orchestrator == 'k8s'`:            all,
		`projectcalico.org/orchestrator != 'k8s'`:            "",
		`pcns.team == 'b'`:                                   "job",
		`role starts with 'node'`:                            "",
		`app contains 'e' && app != 'job'`:                   "web db",
		`!(app ends with 'b')`:                               all,
		`!(pcsa.role == 'x') && app == 'db'`:                 "db",
		`app = 'web'`:                                        all,
		`app == 'web`:                                        all,
		`app == 'web')`:                                      all,
		`(app == 'web'`:                                      all,
		`app in {'web' 'db'}`:                                all,
		`!(app matches 'x')`:                                 all,
		strings.Repeat("(", 100000):                          all,
		strings.Repeat("(has(app)||has(b))&&", 99) + `all()`: all,
	} {
		got := isolatedBy(t, calicoGlobal, "", map[string]any{"selector": selector, "types": []string{"Ingress"}})
		if strings.ReplaceAll(got, "<", "") != want {
			t.Errorf("%.80s: got %q, want %q", selector, got, want)
		}
	}
}

func TestSubjectsOfPlugins(t *testing.T) {
	const calico, antrea = "NetworkPolicy.crd.projectcalico.org", "NetworkPolicy.crd.antrea.io"
	const aws, web = "SecurityGroupPolicy.vpcresources.k8s.aws", "podSelector: {matchLabels: {app: web}}"
	for _, c := range []struct{ kind, namespace, spec, want string }{
		{calicoGlobal, "", `{}`, "web<> db<> job<>"},
		{calicoGlobal, "", `{selector: 7}`, "web<> db<> job<>"},
		{calicoGlobal, "", `{types: [Egress], namespaceSelector: "team == 'b'"}`, "job>"},
		{calicoGlobal, "", `{namespaceSelector: "has(projectcalico.org/name) && projectcalico.org/name not in {'shop'}"}`, "job<>"},
		{calicoGlobal, "", `{namespaceSelector: "global()"}`, ""},
		{calicoGlobal, "", `{preDNAT: true, applyOnForward: true}`, ""},
		{calicoGlobal, "", `{doNotTrack: true, applyOnForward: true}`, ""},
		{calico, "calico-system", `{selector: "all()"}`, ""},
		{calico, "shop", `{selector: "not a selector"}`, "web<> db<>"},
		{calico, "shop", `{serviceAccountSelector: "projectcalico.org/name == 'db'"}`, "db<>"},
		{calico, "shop", `{serviceAccountSelector: "role == 'x'"}`, "web<> db<>"},
		{aws, "shop", `{` + web + `}`, "web<>"},
		{aws, "shop", `{serviceAccountSelector: {matchLabels: {role: x}}}`, "web<> db<>"},
		{eks, "shop", `{` + web + `, policyTypes: [Egress]}`, "web>"},
		{"FQDNNetworkPolicy.networking.gke.io", "shop", `{` + web + `, egress: [{}]}`, "web>"},
		{eks, "shop", `{podSelector: {}, egress: [{}]}`, "web<> db<>"},
		{eksGlobal, "", `{subject: {namespaces: {matchLabels: {team: b}}}, ingress: [{}]}`, "job<"},
		{eksGlobal, "", `{subject: {pods: {namespaceSelector: {}, ` + web + `}}, egress: [{}]}`, "web>"},
		{eksGlobal, "", `{subject: {future: x}, ingress: [{}]}`, "web< db< job<"},
		{eksGlobal, "", `{subject: {namespaces: {}}}`, ""},
		{antrea, "shop", `{appliedTo: [{` + web + `}], ingress: [{}]}`, "web<"},
		{antrea, "shop", `{appliedTo: [{group: g}], egress: [{}]}`, "web> db>"},
		{antrea, "shop", `{appliedTo: [{podSelector: {}}]}`, ""},
		{antreaGlobal, "", `{ingress: [{appliedTo: [{` + web + `}]}], egress: [{appliedTo: [{namespaceSelector: {matchLabels: {team: b}}}]}]}`, "web< job>"},
		{antreaGlobal, "", `{appliedTo: [{serviceAccount: {name: db, namespace: shop}}], ingress: [{}], egress: [{}]}`, "db<>"},
		{antreaGlobal, "", `{appliedTo: [{service: {name: s, namespace: batch}}], ingress: [{}]}`, "job<"},
		{antreaGlobal, "", `{appliedTo: [{nodeSelector: {}}], ingress: [{}]}`, ""},
		{antreaGlobal, "", `{appliedTo: [{future: x}], ingress: [{}]}`, "web< db< job<"},
	} {
		var spec any
		if err := yaml.Unmarshal([]byte(c.spec), &spec); err != nil {
			t.Fatal(err)
		}
		if got := isolatedBy(t, c.kind, c.namespace, spec); got != c.want {
			t.Errorf("%s %s: got %q, want %q", c.kind, c.spec, got, c.want)
		}
	}
}

// The body of such a document has parsed specs, which nothing validates.
func TestPeersCannotSharePluginKinds(t *testing.T) {
	d := PluginTypes[0].Read("west", "", "test", nil)
	if p, err := ParseIn("east", &d); err == nil || len(p.Specs) > 0 {
		t.Errorf("got %+v, %v", p, err)
	}
}
