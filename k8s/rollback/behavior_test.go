package rollback

import (
	"testing"

	"causeway/agent/api"
	"causeway/internal/kinds"
	"causeway/lb"
)

func TestChangedBehavior(t *testing.T) {
	object := func(kind, fields string) string {
		return "{kind: " + kind + ", metadata: {namespace: shop, name: a}, " + fields + "},"
	}
	policy := func(spec string) string { return object("RoutePolicy", "spec: {"+spec+"}") }
	jwt := func(provider string) string { return policy("jwt: {providers: [{" + provider + "}]}") }
	route := func(rule string) string { return object("HTTPRoute", "spec: {rules: [{"+rule+"}]}") }
	annotated := func(kind, text string) string { return "{kind: " + kind + ", " + noted(text) + "}," }
	const cors, guard = "filters: [{cors: {}}], matches: [{method: PUT}", "basicAuth: {}, targetRefs: [{kind: Service, name: a"
	limit := policy("rateLimits: [{by: Header, header: X-User}]")
	imported := object("ServiceImport", "spec: {ports: [{name: http}, {name: admin}]}")
	service := object("Service", "spec: {ports: [{name: http}]}")
	for _, c := range []struct {
		objects string
		want    Loss
	}{
		{object("EndpointSlice", "ports: [{name: causeway-remote}]"), remoteAnnouncements},
		{object("EndpointSlice", "ports: [{name: http}]"), Loss{}},
		{jwt("requireClaims: {kubernetes.io.namespace: [shop]}"), dottedClaims},
		{jwt("claimToHeaders: [{claim: kubernetes.io.pod.name, header: a}]"), dottedClaims},
		{jwt("requireClaims: {realm_access.roles: [admin], sub: [a.b.c]}"), Loss{}},
		{limit + policy("basicAuth: {userHeader: x-name}"), Loss{}},
		{limit + policy("basicAuth: {userHeader: x-user}"), userLimits},
		{limit + jwt("claimToHeaders: [{claim: sub, header: X-User}]"), userLimits},
		{limit + policy("forwardAuth: {signInURL: /a, responseHeaders: [a, X-User]}"), userLimits},
		{limit + policy("externalAuth: {protocol: GRPC}"), userLimits},
		{limit + route("filters: [{externalAuth: {http: {allowedResponseHeaders: [a]}}}]"), Loss{}},
		{limit + route("backendRefs: [{filters: [{externalAuth: {protocol: HTTP}}]}]"), userLimits},
		{limit + annotated("Ingress", "kubernetes.io/ingress.class: causeway, "+nginx+"auth-url: a, "+
			nginx+"auth-response-headers: 'a,X-User'"), userLimits},
		{policy("rateLimits: [{by: Header, header: Client-Cert}]"), userLimits},
		{policy("rateLimits: [{requests: 1}], externalAuth: {protocol: GRPC}"), Loss{}},
		{policy("forwardAuth: {url: a}"), authRedirects},
		{route(cors + "]"), methodPreflights},
		{route(cors + ", {method: OPTIONS}]"), Loss{}},
		{object("HTTPRoute", "spec: {rules: [{"+cors+"]}]}, status: {parents: [{controllerName: a.example/b}]}"), Loss{}},
		{imported + policy(guard+"}]"), importControls},
		{imported + service + policy(guard+"}]"), importControls},
		{imported + service + policy(guard+", sectionName: http}]"), Loss{}},
		{imported + policy(guard+"}, {kind: ServiceImport, name: a}]"), Loss{}},
		{imported + policy("compression: {}, targetRefs: [{kind: Service, name: a}]"), Loss{}},
		{annotated("TCPRoute", "causeway.io/only-clusters: area=eu"), newControls},
	} {
		var lost Losses
		err := Checker{Target: "0.4.0", Gateway: true, Losses: &lost, List: func(k kinds.Kind, each func(Object)) error {
			for _, o := range parse[[]Object](t, "["+c.objects+"]") {
				if o["kind"] == k.Name {
					each(o)
				}
			}
			return nil
		}}.Run()
		if got := features(lost); err != nil || got != c.want.Feature {
			t.Errorf("%s got %q, %v; want %q", c.objects, got, err, c.want.Feature)
		}
	}
}

func TestServicesOfPeers(t *testing.T) {
	own, private := lb.Service{Cluster: "east", Global: true}, lb.Service{Cluster: "east"}
	guarded := lb.Service{Cluster: "west", Global: true, Shared: true, Ports: []lb.ServicePort{{Controls: "jwt"}}}
	bounded := lb.Service{Cluster: "west", Global: true, Annotations: map[string]string{lb.AnnotationOnlyClusters: "a=b"}}
	for _, c := range []struct {
		service api.Service
		want    Loss
	}{
		{api.Service{Declared: []lb.Service{own, guarded}}, peerControls},
		{api.Service{Declared: []lb.Service{own, guarded}, Withheld: []lb.Withheld{{Cluster: "west"}}}, Loss{}},
		{api.Service{Declared: []lb.Service{private, guarded}}, Loss{}},
		{api.Service{Declared: []lb.Service{bounded}}, peerAnnotations},
		{api.Service{Declared: []lb.Service{own, bounded}}, Loss{}},
	} {
		var lost Losses
		if lost.CheckServices("east", []api.Service{c.service}); features(lost) != c.want.Feature {
			t.Errorf("%+v: got %+v, want %q", c.service, lost, c.want.Feature)
		}
	}
}

func TestFormerPeers(t *testing.T) {
	var lost Losses
	lost.CheckNodes([]string{"a", "b"}, func(string) (*api.Status, error) {
		return &api.Status{FormerPeers: []string{"lab"}}, nil
	})
	if features(lost) != formerPeers.Feature || lost[0].UsedBy() != "cluster lab" {
		t.Errorf("got %+v", lost)
	}
}
