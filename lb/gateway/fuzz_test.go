package gateway

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/annotations"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/lb/routing"
)

// expectStorable checks that agents can read the rows back from etcd.
func expectStorable(t *testing.T, rows []routing.Change) {
	for _, row := range rows {
		value, err := row.Encode()
		if err != nil || row.Gone != nil {
			continue
		}
		if _, err := routing.Decode(row.Key().String(), value); err != nil {
			t.Errorf("%s: %v", value, err)
		}
	}
}

// FuzzObjects covers objects that no API server has validated, as in a file.
func FuzzObjects(f *testing.F) {
	var seeds []string
	for _, text := range append(variants(f),
		routeWith("HTTPRoute", `{matches: [{path: {type: PathPrefix, value: /a}, method: GET, queryParams: [{name: a, value: b}],
			headers: [{type: RegularExpression, name: a, value: b.*}]}], timeouts: {request: 5s}, `+webRef+`,
			retry: {attempts: 2, backoff: 1s}, sessionPersistence: {cookie: {name: s}, absoluteTimeout: 1h}, filters: [
			{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /b}}},
			{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: b}], remove: [c]}},
			{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 81}, fraction: {numerator: 1, denominator: 2}}},
			{type: CORS, cors: {allowOrigins: ["https://*.a.com"], maxAge: 5}}]},
			{filters: [{type: RequestRedirect, requestRedirect: {scheme: https, port: 443, statusCode: 301}}]}`),
		routePolicyOn("p", "HTTPRoute r", `rateLimits: [{requests: 10, per: 1m, by: Header, header: Key}], maxBodySize: 10Mi,
			minTransferRate: {bytesPerSecond: 1Ki}, errorPages: [{statuses: [502], body: sorry}], compression: {}, `+needsUsers),
		routePolicyOn("p", "HTTPRoute r", `forwardAuth: {url: "http://web.app.svc/a", signInURL: "https://$host/b"},
			jwt: {providers: [{issuer: a, audiences: [b], jwks: {url: "https://a.test/keys"}, from: [{cookie: t}],
			requireClaims: {groups: [ops]}, claimToHeaders: [{claim: sub, header: X-User}]}]}`),
	) {
		o := manifest(f, text)
		seeds = append(seeds, fmt.Sprintf(`{%q:%s}`, idOf(o).Kind, encoded(o)))
	}
	var others []Object
	for _, text := range []string{
		gatewayWith(allListeners), routeWith("HTTPRoute", toWeb), tlsSecret(f, "a", "a.com"), caConfigMap(f, "ca"),
		"Secret users: " + usersFields,
	} {
		others = append(others, manifest(f, text))
	}
	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		var byKind map[string]json.RawMessage
		_ = json.Unmarshal(text, &byKind)
		for _, kind := range testKinds {
			o := kind.DeepCopyObject().(Object)
			if json.Unmarshal(byKind[idOf(o).Kind], o) != nil || o.GetName() == "" {
				continue
			}
			c := newCluster(t, Config{Standalone: len(text)%2 == 0})
			for _, other := range others {
				c.update(other.DeepCopyObject().(Object))
			}
			c.update(o)
			c.settle()
			expectStorable(t, c.changed)
		}
	})
}

func FuzzIngressAnnotations(f *testing.F) {
	var seeds []string
	for _, name := range slices.Sorted(maps.Keys(annotationSets)) {
		seeds = append(seeds, strings.ReplaceAll(annotationSets[name].annotations, "@", ingressNginx))
	}
	for _, a := range annotations.All() {
		if slices.Contains(a.Group.On, routing.KindIngress) {
			seeds = append(seeds, a.Name+`: "1"`)
		}
	}
	// Unknown annotations are searched for other controllers' access controls.
	seeds = append(seeds,
		`{a.test/allow-list: "['10.0.0.0/8', '::/0']", a.test/address: 10.0.0.1, a.test/scheme: internal}`)
	var references []Object
	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		ing := ingressOf("web", "h Prefix /x a")
		if yaml.Unmarshal(text, &ing.Annotations) != nil {
			return
		}
		if references == nil {
			references = append(ingressReferences(t, "shop"), ingressService("auth", "sso"))
		}
		w := newIngressWorld(t, Config{})
		w.put(references...)
		w.put(ingressOf("neighbor", "neighbor.test Prefix / b"), ing)
		expectStorable(t, w.last.Rows)
		w.find("https://h/x")
		w.expect("http://neighbor.test/", "b")
	})
}
