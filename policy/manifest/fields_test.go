package manifest

import (
	"fmt"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/policy"
)

// parse parses a body as a policy of east, in the namespace shop if it has one.
func parse(kind string, body []byte) (*policy.Policy, error) {
	d := policy.Document{Cluster: "east", Kind: kind, Body: body}
	if kind == np || kind == cnp {
		d.Namespace = "shop"
	}
	return Parse(&d)
}

var shortLabels = strings.NewReplacer(identity.NamespaceLabel, "ns", policy.NamespaceLabels, "ns.", policy.NameLabel, "name",
	policy.ClusterLabel, "cluster", " outside the mesh", " outside")

func describeRules(p *policy.Policy) string {
	var words []any
	for _, r := range p.Specs[0].Rules {
		words = append(words, []string{"allow", "deny", "pass"}[r.Action], r.Direction)
		for _, peer := range r.Peers {
			if peer.Of != nil {
				words = append(words, peer.Of.Kind, peer.Of.Select)
			} else {
				words = append(words, peer)
			}
		}
		for _, port := range r.Ports {
			words = append(words, port)
		}
		if r.L7 != nil {
			words = append(words, r.L7)
		}
		if r.Authenticated {
			words = append(words, "authenticated")
		}
	}
	return shortLabels.Replace(strings.TrimSpace(fmt.Sprintln(words...)))
}

func wantRules(t *testing.T, kind, spec, want string) {
	t.Helper()
	p, err := parse(kind, body(t, spec))
	if got := describeRules(p); err != nil || got != want {
		t.Errorf("%s %s\n got %s (%v)\nwant %s", kind, spec, got, err, want)
	}
}

func TestCiliumPeerFields(t *testing.T) {
	for field, want := range map[string]string{
		"Endpoints: [{matchLabels: {'any:a': b}}]":                                  "pods with a=b,ns=shop",
		"Endpoints: [{matchLabels: {'k8s:io.kubernetes.pod.namespace': web}}]":      "pods with ns=web",
		"Endpoints: [{matchLabels: {io.cilium.k8s.namespace.labels.a: b}}]":         "pods with ns.a=b",
		"Endpoints: [{matchExpressions: [{key: a, operator: In, values: [b, c]}]}]": "pods with a in (b,c),ns=shop",
		"Endpoints: [{matchExpressions: [{key: a, operator: NotIn, values: [b]}]}]": "pods with a!=b,ns=shop",
		"Endpoints: [{matchExpressions: [{key: a, operator: Exists}]}]":             "pods with a,ns=shop",
		"Endpoints: [{matchExpressions: [{key: a, operator: DoesNotExist}]}]":       "pods with !a,ns=shop",
		"Entities: [all]": "anybody",
		"Entities: [world, host, remote-node, init, health, ingress, unmanaged, none]": "world host remote-node ingress",
		"Entities: [world-ipv4, world-ipv6]":                                           "0.0.0.0/0 outside ::/0 outside",
		"Entities: [kube-apiserver]":                                                   "Service name=kubernetes,ns=default",
		"Entities: [cluster-mesh]":                                                     "host remote-node ingress Service name=kubernetes,ns=default pods with cluster",
		"CIDR: [192.0.2.1, '2001:db8::1/32']":                                          "192.0.2.1/32 outside 2001:db8::/32 outside",
		"CIDRSet: [{cidr: 10.0.0.0/8, except: [10.1.0.0/16]}]":                         "10.0.0.0/8 except [10.1.0.0/16] outside",
		"CIDRSet: [{cidrGroupRef: a}]":                                                 "CiliumCIDRGroup name=a",
		"CIDRSet: [{cidrGroupSelector: {matchLabels: {a: b}}}]":                        "CiliumCIDRGroup a=b",
		"Nodes: [{matchLabels: {'node:a': b}}]":                                        "Node a=b",
	} {
		wantRules(t, cnp, all+"ingress: [{from"+field+"}]", "allow ingress "+want)
		wantRules(t, cnp, all+"ingressDeny: [{from"+field+"}]", "deny ingress "+want)
		wantRules(t, cnp, all+"egress: [{to"+field+"}]", "allow egress "+want)
		wantRules(t, ccnp, "nodeSelector: {}, egressDeny: [{to"+field+"}]", "deny egress "+strings.TrimSuffix(want, ",ns=shop"))
	}
}

func TestCiliumRuleFields(t *testing.T) {
	const port = "toPorts: [{ports: [{port: '80'}], "
	for field, want := range map[string]string{
		"toServices: [{k8sService: {serviceName: a, namespace: b}}]":                               "Service name=a,ns=b",
		"toServices: [{k8sServiceSelector: {selector: {matchLabels: {a: b}}, namespace: c}}]":      "Service a=b,ns=c",
		"toFQDNs: [{matchName: A.example.}, {matchPattern: '*.example'}]":                          "a.example outside *.example outside",
		"toEntities: [all], toRequires: [], authentication: {mode: disabled}":                      "anybody",
		"toEntities: [all], authentication: {mode: required}":                                      "anybody authenticated",
		"toPorts: [{ports: [{port: '80', protocol: ANY}]}]":                                        "anybody 80/TCP 80/UDP 80/SCTP",
		"toPorts: [{ports: [{port: 80, endPort: 90, protocol: udp}, {port: web, protocol: TCP}]}]": "anybody 80-90/UDP web/TCP",
		"icmps: [{}, {fields: [{type: 8}, {type: RouterRenumbering, family: IPv6}]}]":              "anybody 8/ICMP 138/ICMPV6",
		port + "serverNames: [a.example]}]":                                                        "anybody 80/TCP TLS to a.example",
		port + "rules: {dns: [{matchName: a}, {matchPattern: '*'}]}}]":                             "anybody 80/TCP 80/UDP DNS queries for a or *",
		port + "rules: {http: [{method: GET, host: a, path: /b}]}}]":                               "anybody 80/TCP HTTP requests like GET a /b",
		port + "rules: {http: [{headers: ['A: b'], headerMatches: [{name: C, value: d}]}]}}]":      "anybody 80/TCP HTTP requests like with c with a",
	} {
		wantRules(t, cnp, all+"description: a, labels: [{key: b}], log: {value: c}, egress: [{"+field+"}]", "allow egress "+want)
	}
	for _, name := range portlessProtocols {
		wantRules(t, cnp, all+"egress: [{toPorts: [{ports: [{port: '0', protocol: "+name+"}, {port: '80', protocol: TCP}]}]}]", "allow egress anybody 0-65535/"+name+" 80/TCP")
	}
	wantRules(t, cnp, all+"egress: [{icmps: [{}]}, {toEntities: [all], toPorts: [{}]}]", "")
}

func TestNetworkPolicyRuleFields(t *testing.T) {
	for field, want := range map[string]string{
		"from: [{podSelector: {matchLabels: {a: b}}, namespaceSelector: {matchLabels: {c: d}}}]": "pods with a=b,ns.c=d",
		"from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}]":                           "10.0.0.0/8 except [10.1.0.0/16]",
		"ports: [{port: 80, endPort: 90}, {protocol: UDP}, {port: web}]":                         "anybody 80-90/TCP 0-65535/UDP web/TCP",
	} {
		wantRules(t, np, "ingress: [{"+field+"}]", "allow ingress "+want)
	}
	const protocols = "to: [{networks: ['::/0']}], protocols: "
	for field, want := range map[string]string{
		"to: [{pods: {podSelector: {matchLabels: {a: b}}, namespaceSelector: {matchLabels: {c: d}}}}]": "pods with a=b,ns.c=d",
		"to: [{nodes: {matchLabels: {a: b}}}, {domainNames: ['*.example']}]":                           "Node a=b **.example",
		protocols + "[{tcp: {destinationPort: {number: 80}}}, {sctp: {}}]":                             "::/0 80/TCP 0-65535/SCTP",
		protocols + "[{udp: {destinationPort: {range: {start: 1, end: 9}}}}]":                          "::/0 1-9/UDP",
		protocols + "[{destinationNamedPort: web}]":                                                    "::/0 web/TCP web/UDP web/SCTP",
	} {
		wantRules(t, cluster, admin+"egress: [{name: a, action: Accept, "+field+"}]", "allow egress "+want)
	}
	wantRules(t, cluster, admin+"ingress: [{action: Pass, from: [{namespaces: {matchLabels: {a: b}}}]}]", "pass ingress pods with ns.a=b")
}

func TestRejectedFields(t *testing.T) {
	const port = "toPorts: [{ports: [{port: '80'}], "
	for field, want := range map[string]string{
		"toPorts: [{ports: [{port: '80', endPort: '90'}]}]": "spec.egress[0].toPorts.ports.endPort: want an integer without quotes, not a string",
		"toEntities: world":                                 "spec.egress[0].toEntities: want a list, not a string",
		"toEndpoints: [{matchLabels: {v: 1}}]":              "matchLabels.v: want a string, not a number",
		"toPort: []":                                        "toPort: there is no such field (did you mean toPorts?)",
		"toPorts: [{ports: [{port: '80', protocol: GRE}]}]": "GRE has no ports",
		"toEntities: [wrld]":                                "not an entity",
		"toGroups: []":                                      "use a CiliumCIDRGroup",
		"toRequires: [{}]":                                  "all egress is denied",
		"icmps: [{fields: [{type: Ping}]}]":                 "icmps[0].fields[0]:",
		port + "terminatingTLS: {}}]":                       "terminatingTLS.secret.name: it is missing",
		port + "originatingTLS: {secret: {name: a}}}]":      "requires terminatingTLS or rules.http",
		port + "listener: {}}]":                             "Envoy",
		port + "rules: {l7proto: a}}]":                      "only HTTP",
		port + "rules: {http: [{headerMatches: [{name: a, secret: {}}]}]}}]":    "secret.name: it is missing",
		port + "rules: {http: [{headerMatches: [{name: a, mismatch: log}]}]}}]": "must be LOG",
	} {
		if got, err := reached(cnp, body(t, all+"egress: [{"+field+"}]")); got != "" || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: reaches %q with error %v, want %s", field, got, err, want)
		}
	}
}

func TestUnsupportedKinds(t *testing.T) {
	for object, want := range map[string]string{
		`{"apiVersion": "projectcalico.org/v3", "kind": "NetworkPolicy"}`: "Calico's kinds are not supported",
		`{"apiVersion": "cilium.io/v1", "kind": "CiliumNetworkPolicy"}`:   "want apiVersion cilium.io/v2",
		`{"apiVersion": "v1", "kind": "Pod"}`:                             "want one of NetworkPolicy,",
	} {
		if _, err := Read("east", []byte(object)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", object, err, want)
		}
	}
}

func TestDifferencesFromCilium(t *testing.T) {
	const open, closed = "near other far world host", "egress: [{}], endpointSelector: "
	for _, c := range []struct{ spec, reaches, warning string }{
		{closed + "{matchLabels: {'k8s:io.kubernetes.pod.namespace': prod}}", "", `"prod" is ignored`},
		{closed + "{matchLabels: {'k8s:io.kubernetes.pod.namespace': shop}}", "", ""},
		{closed + "{matchExpressions: [{key: io.kubernetes.pod.namespace, operator: In, values: [prod]}]}", open, "selects no pod"},
		{closed + "{matchLabels: {'reserved:health': ''}}", open, ""},
		{closed + "{matchLabels: {'reserved:init': ''}}", open, ""},
		{closed + "{matchLabels: {'reserved:host': ''}}", open, "use nodeSelector"},
		{all + "ingressDeny: [{fromEntities: [host]}]", open, ""},
		{all + "ingressDeny: [{fromEntities: [world]}]", open, ""},
		{all + "egress: [{toEntities: [host], toEndpoints: [{}]}]", "near host", "union"},
		{all + "enableDefaultDeny: {egress: true}, ingress: [{}]", "", "egress is denied by default"},
		{all + "egress: [{icmps: [{}]}]", "", "matches no traffic"},
	} {
		p, _ := parse(cnp, body(t, c.spec))
		got, err := reached(cnp, body(t, c.spec))
		warning := strings.Join(p.Warnings, "; ")
		if err != nil || got != c.reaches || !strings.Contains(warning, c.warning) || (c.warning == "" && warning != "") {
			t.Errorf("%s: reaches %q, error %v, warning %q; want %q, %q", c.spec, got, err, warning, c.reaches, c.warning)
		}
	}
}

func TestEntityLabelSelectsGateways(t *testing.T) {
	const label = "{matchLabels: {causeway.io/entity: ingress}}"
	for peer, want := range map[string]string{
		"{namespaceSelector: " + label + "}":                                     "ingress",
		"{namespaceSelector: " + label + ", podSelector: {}}":                    "ingress",
		"{namespaceSelector: " + label + ", podSelector: {matchLabels: {a: b}}}": "pods with a=b,ns.causeway.io/entity=ingress",
		"{podSelector: " + label + "}":                                           "pods with causeway.io/entity=ingress,ns=shop",
	} {
		wantRules(t, np, "podSelector: {}, ingress: [{from: ["+peer+"]}]", "allow ingress "+want)
	}
	wantRules(t, policy.KindClusterNetworkPolicy, "tier: Admin, priority: 1, subject: {namespaces: {}}, "+
		"ingress: [{action: Deny, from: [{namespaces: "+label+"}]}], egress: [{action: Accept, to: [{namespaces: "+label+"}]}]",
		"deny ingress ingress allow egress ingress")
}
