package manifest

import (
	"encoding/json"
	"fmt"
	"iter"
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/policy"
)

const (
	port443     = "ports: [{port: '443', protocol: TCP}], "
	terminating = "terminatingTLS: {secret: {name: pair}}, "
	getOnly     = "rules: {http: [{method: GET}]}"
)

// toWorld and toAPI return a spec with one egress rule.
func toWorld(entries ...string) string {
	return all + "egress: [{toEntities: [world], toPorts: [{" + port443 + strings.Join(entries, "}, {"+port443) + "}]}]"
}

func toAPI(entry string) string {
	return all + "egress: [{toFQDNs: [{matchName: api.example}], toPorts: [{" + port443 + entry + "}]}]"
}

func inspecting(t *testing.T, annotation, spec string) *policy.Document {
	return &policy.Document{Cluster: "east", Kind: cnp, Namespace: "shop", Inspect: annotation, Body: body(t, spec)}
}

func TestRejectedInspections(t *testing.T) {
	header := func(fields string) string { return toWorld("rules: {http: [{headerMatches: [{" + fields + "}]}]}") }
	for _, c := range []struct{ annotation, spec, want string }{
		{"", toWorld("serverNames: [a.example], " + getOnly), "requires terminatingTLS"},
		{"", toWorld(terminating + "rules: {dns: [{matchName: a}]}"), "cannot be combined"},
		{"", toWorld("terminatingTLS: {secret: {name: ../a}}"), "lower-case letters"},
		{"", toWorld("terminatingTLS: {secret: {name: a}, trustedCa: b}"), "no such field"},
		{"", strings.Replace(toWorld(terminating), "TCP", "UDP", 1), "must be one of TCP"},
		{"", strings.Replace(toWorld(terminating), "egress", "egressDeny", 1), "deny rules can only match ports"},
		{"", header("name: Host, mismatch: REPLACE, value: a"), "cannot be changed"},
		{"", header(`name: a, mismatch: ADD, value: "a\r\nb: c"`), "control characters"},
		{"", header("name: 'a b', mismatch: ADD"), "not a header name"},
		{"true", toWorld(`serverNames: ["*"], ` + getOnly), `cannot be issued for "*"`},
		{"true", toWorld(`serverNames: ["*.com"], ` + getOnly), "cannot be issued"},
		{"true", toWorld(`serverNames: ["api.example.*"], ` + getOnly), "cannot be issued"},
		{"true", toWorld(`serverNames: [192.0.2.1], ` + getOnly), "cannot be issued"},
		{"true", strings.NewReplacer("egress", "ingress", "toEnt", "fromEnt").Replace(toWorld("serverNames: [a.example], " + getOnly)), "requires terminatingTLS"},
		{"yes", toWorld("serverNames: [a.example], " + getOnly), "neither"},
	} {
		p, err := Parse(inspecting(t, c.annotation, c.spec))
		if !strings.Contains(fmt.Sprint(err), c.want) || strings.Contains(describeRules(p), "allow") || p.NeedsKeys() {
			t.Errorf("%s: got %q with error %v, want %s", c.spec, describeRules(p), err, c.want)
		}
	}
	_, err := parse(policy.KindCiliumClusterwide, body(t, toWorld(terminating)))
	if !strings.Contains(fmt.Sprint(err), "secret.namespace") {
		t.Errorf("a cluster-wide policy without the Secret's namespace: %v", err)
	}
	if p, _ := Parse(inspecting(t, "true", toWorld(getOnly))); len(p.Warnings) != 1 || p.NeedsKeys() {
		t.Errorf("an annotation without names has the warnings %q", p.Warnings)
	}
}

func TestSharedPolicyGetsNoKeys(t *testing.T) {
	for _, d := range []*policy.Document{
		inspecting(t, "", toWorld(terminating)),
		inspecting(t, "", toWorld("originatingTLS: {secret: {name: ca}}, "+getOnly)),
		inspecting(t, "", toWorld("rules: {http: [{headerMatches: [{name: a, value: b, secret: {name: c}}]}]}")),
		inspecting(t, "true", toAPI(getOnly)),
	} {
		if home, err := ParseIn("east", d); err != nil || !home.NeedsKeys() {
			t.Errorf("%s at home: %v", d.Body, err)
		}
		if guest, err := ParseIn("west", d); err == nil || len(guest.Specs[0].Rules) > 0 || !guest.Specs[0].Isolates[policy.Egress] {
			t.Errorf("%s in another cluster: got %q with error %v", d.Body, describeRules(guest), err)
		}
	}
}

// request is "METHOD HOST", followed by headers as "name=value".
type request []string

func (r request) Method() []byte { return []byte(r[0]) }
func (r request) Host() []byte   { return []byte(r[1]) }
func (r request) Path() []byte   { return []byte("/") }

func (r request) Fields() iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for _, field := range r[2:] {
			if name, value, _ := strings.Cut(field, "="); !yield([]byte(name), []byte(value)) {
				return
			}
		}
	}
}

func (r request) Field(want string) []byte {
	for name, value := range r.Fields() {
		if string(name) == want {
			return value
		}
	}
	return nil
}

// keys has the Secret token, and no client certificate.
type keys struct{}

func (keys) ClientVerified(policy.SecretUse) bool { return false }

func (keys) HeaderValue(c *policy.HeaderCheck) (string, bool) { return "s3", c.Secret.Name == "token" }

// evaluate returns "denied", or "allowed" with the request's changes. Decide and the
// compiled set, as the proxy receives it, have to agree.
func evaluate(t *testing.T, p *policy.Policy, content *policy.Said) string {
	t.Helper()
	policies := []*policy.Policy{p.Resolve("east", nil)}
	c := policy.Connection{
		From:     policy.End{Kind: policy.Pod, Cluster: "east", Labels: map[string]string{identity.NamespaceLabel: "shop"}},
		To:       policy.End{Kind: policy.World, Address: netip.MustParseAddr("192.0.2.1"), Names: []string{"api.example"}},
		Protocol: policy.TCP, Port: 443, Said: content,
	}
	compiled := policy.Compile(policies, &c.From, nil)
	var peers []policy.ID
	for id, peer := range compiled.Peers {
		if peer.Matches(&c.To) {
			peers = append(peers, id)
		}
	}
	var set policy.Set
	if text, _ := json.Marshal(compiled); json.Unmarshal(text, &set) != nil {
		t.Fatalf("cannot decode %s", text)
	}
	permit := set.Judge(policy.Egress, peers, policy.TCP, 443, false)
	if verdict := policy.Decide(policies, policy.Egress, &c); verdict.Allowed != permit.Allows(content) {
		t.Errorf("the set differs from Decide: %s", verdict)
	}
	if !permit.Allows(content) {
		return "denied"
	}
	result := "allowed"
	for _, m := range permit.Rewrite(content).Mismatches {
		result += fmt.Sprintf(" %s %s=%s", m.Mismatch, m.Name, m.Value)
	}
	return result
}

func TestInspectionDecisions(t *testing.T) {
	type content = policy.Said
	plain := func(r string) content {
		return content{Request: request(strings.Fields(r)), Rewrites: true, Keys: keys{}}
	}
	inside := func(name, r string) content {
		s := content{ServerName: name, Stage: policy.Terminated, Rewrites: true, Keys: keys{}}
		if r != "" {
			s.Request = request(strings.Fields(r))
		}
		return s
	}
	untouched := func(name string) content { return content{ServerName: name} }
	header := func(fields string) string {
		return toWorld("rules: {http: [{headerMatches: [{name: X-Key, " + fields + "}]}]}")
	}
	const token = "secret: {name: token}"
	named := "serverNames: [api.example], " + terminating + getOnly
	for name, c := range map[string]struct {
		annotation, spec string
		content          content
		want             string
	}{
		"allowed method":           {"", toWorld(named), inside("api.example", "GET API.example:443"), "allowed"},
		"other method":             {"", toWorld(named), inside("api.example", "PUT api.example"), "denied"},
		"other Host":               {"", toWorld(named), inside("api.example", "GET www.example"), "denied"},
		"Host with user info":      {"", toWorld(named), inside("api.example", "GET api.example:1@www.example"), "denied"},
		"not HTTP":                 {"", toWorld(named), inside("api.example", ""), "denied"},
		"plaintext":                {"", toWorld(named), plain("GET api.example"), "denied"},
		"never passed untouched":   {"", toWorld(named, `serverNames: ["*"]`), untouched("api.example"), "denied"},
		"other names pass":         {"", toWorld(named, `serverNames: ["*"]`), untouched("www.example"), "allowed"},
		"passing opens nothing":    {"", toWorld(named, `serverNames: ["*"]`), inside("api.example", "PUT api.example"), "denied"},
		"plain rule opens nothing": {"", toWorld(named, "rules: {http: [{}]}"), inside("api.example", "PUT api.example"), "denied"},
		"rule without names":       {"", toWorld(terminating + getOnly), inside("", "GET any"), "allowed"},
		"it yields to a name":      {"", toWorld(terminating+getOnly, "serverNames: [www.example]"), untouched("www.example"), "allowed"},
		"any protocol":             {"", toWorld(terminating), inside("api.example", ""), "allowed"},
		"no client certificate":    {"", toWorld("terminatingTLS: {secret: {name: a}, trustedCA: ca.crt}"), inside("api.example", ""), "denied"},
		"name from toFQDNs":        {"", toAPI(terminating + getOnly), inside("api.example", "GET api.example"), "allowed"},
		"other name, same address": {"", toAPI(terminating + getOnly), inside("www.example", "GET www.example"), "denied"},
		"annotation":               {"true", toAPI(getOnly), inside("api.example", "GET api.example"), "allowed"},
		"annotation, plaintext":    {"true", toAPI(getOnly), plain("GET api.example"), "allowed"},
		"originated for the FQDN":  {"", toAPI("originatingTLS: {secret: {name: ca}}, " + getOnly), plain("GET API.example:443"), "allowed"},
		"originated elsewhere":     {"", toAPI("originatingTLS: {secret: {name: ca}}, " + getOnly), plain("GET www.example"), "denied"},
		"no annotation":            {"", toAPI(getOnly), content{ServerName: "api.example", Stage: policy.Hello}, "denied"},
		"no secret in plaintext":   {"true", toAPI("rules: {http: [{headerMatches: [{name: a, mismatch: ADD, " + token + "}]}]}"), plain("GET api.example"), "denied"},

		"secret matches":          {"", header(token), plain("GET a x-key=s3"), "allowed"},
		"secret differs":          {"", header(token), plain("GET a x-key=s4"), "denied"},
		"secret and another":      {"", header(token), plain("GET a x-key=s3 x-key=s4"), "denied"},
		"secret unavailable":      {"", header("secret: {name: other}, mismatch: LOG"), plain("GET a x-key=s3"), "denied"},
		"LOG":                     {"", header("value: v, mismatch: LOG"), plain("GET a"), "allowed LOG x-key=v"},
		"ADD":                     {"", header("value: v, mismatch: ADD"), plain("GET a x-key=w"), "allowed ADD x-key=v"},
		"ADD to a match":          {"", header("value: v, mismatch: ADD"), plain("GET a x-key=v"), "allowed"},
		"DELETE":                  {"", header("value: v, mismatch: DELETE"), plain("GET a x-key=w"), "allowed DELETE x-key=v"},
		"DELETE without a value":  {"", header("mismatch: DELETE"), plain("GET a x-key=w"), "allowed"},
		"REPLACE":                 {"", header(token + ", mismatch: REPLACE"), plain("GET a x-key=w"), "allowed REPLACE x-key=s3"},
		"caller cannot rewrite":   {"", header("value: v, mismatch: ADD"), content{Request: request{"GET", "a"}}, "denied"},
		"caller cannot originate": {"", toWorld("originatingTLS: {secret: {name: ca}}, " + getOnly), content{Request: request{"GET", "a"}}, "denied"},
		"all matching rules edit": {"", toWorld("rules: {http: [{}, {headerMatches: [{name: a, value: v, mismatch: ADD}]}]}"), plain("GET a"), "allowed ADD a=v"},
	} {
		p, err := Parse(inspecting(t, c.annotation, c.spec))
		if got := evaluate(t, p, &c.content); err != nil || got != c.want {
			t.Errorf("%s: got %s (%v), want %s", name, got, err, c.want)
		}
	}
}

func TestInspectingAllNames(t *testing.T) {
	clusterwide := func(spec string) *policy.Document {
		d := inspecting(t, "all", spec)
		d.Kind = policy.KindCiliumClusterwide
		d.Namespace = ""
		return d
	}
	inside := func(method string) *policy.Said {
		return &policy.Said{
			ServerName: "shop.com", Stage: policy.Terminated, Rewrites: true, Request: request{method, "shop.com"},
		}
	}
	const pinned = "serverNames: [pinned.example]"
	for _, names := range []string{"", `serverNames: ["*"], `, `serverNames: ["*.com"], `} {
		p, err := Parse(clusterwide(toWorld(names+getOnly, pinned)))
		if err != nil || len(p.Warnings) > 0 || !p.Specs[0].Rules[0].L7.Inspection.AnyName {
			t.Fatalf("%q: error %v, warnings %q, rules %s", names, err, p.Warnings, describeRules(p))
		}
		got := strings.Join([]string{
			evaluate(t, p, inside("GET")), evaluate(t, p, inside("PUT")),
			evaluate(t, p, &policy.Said{ServerName: "shop.com"}), evaluate(t, p, &policy.Said{ServerName: "pinned.example"}),
		}, " ")
		if got != "allowed denied denied allowed" {
			t.Errorf("%q: GET, PUT, uninspected TLS and an exempt name are %s", names, got)
		}
	}
	if p, _ := Parse(clusterwide(toAPI(getOnly))); p.Specs[0].Rules[0].L7.Inspection.AnyName {
		t.Error("a rule with a name lifts the CA's constraints")
	}
	for want, d := range map[string]*policy.Document{
		"only allowed on a CiliumClusterwideNetworkPolicy": inspecting(t, "all", toWorld(getOnly)),
		"cannot be issued": clusterwide(toWorld("serverNames: [192.0.2.1], " + getOnly)),
	} {
		if p, err := Parse(d); !strings.Contains(fmt.Sprint(err), want) || p.NeedsKeys() {
			t.Errorf("%s: got %v, want no keys and %q", d.Body, err, want)
		}
	}
	if p, err := ParseIn("west", clusterwide(toWorld(getOnly))); err == nil || p.NeedsKeys() {
		t.Error("a shared policy gets a CA")
	}
}
