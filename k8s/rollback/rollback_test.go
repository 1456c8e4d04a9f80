package rollback

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/agent/api"
	"causeway/internal/annotations"
	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/lb"
)

func parse[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return v
}

func features(all Losses) string {
	var names []string
	for _, l := range all {
		names = append(names, l.Feature)
	}
	return strings.Join(names, "; ")
}

// check targets 0.3.0, for which the tables have every sort of addition.
func check(t *testing.T, c Checker, kind, object string) (lost Losses) {
	t.Helper()
	objects := parse[map[string][]Object](t, `
IngressClass:
- {metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}
- metadata: {name: public, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
  spec: {controller: causeway.io/ingress-controller}
`+kind+": [{kind: "+kind+", "+object+"}]")
	c.Target, c.Losses = cmp.Or(c.Target, "0.3.0"), &lost
	c.List = func(k kinds.Kind, each func(Object)) error {
		for _, o := range objects[k.Name] {
			each(o)
		}
		return nil
	}
	if err := c.Run(); err != nil {
		t.Fatal(err)
	}
	return lost
}

func noted(annotations string) string {
	return "metadata: {name: a, annotations: {" + annotations + "}}"
}

func TestObjects(t *testing.T) {
	basicAuth := noted("nginx.ingress.kubernetes.io/auth-type: basic")
	for _, c := range []struct {
		kind, object string
		want         Loss
	}{
		{"Peering", "spec: {path: direct}", Loss{}},
		{"Peering", "spec: {export: []}", newControls},
		{"Peering", "spec: {via: hub}", newSettings},
		{"Namespace", "", Loss{}},
		{"Namespace", noted(`clustermesh.cilium.io/global: "false"`), newControls},
		{"Service", noted("causeway.io/failover: west"), Loss{}},
		{"Service", noted("causeway.io/global-dns-hosts: a.example"), serviceAnnotations},
		{"ServiceExport", `spec: {exportedAnnotations: {causeway.io/l7-external: "false"}}`, serviceAnnotations},
		{"Pod", noted("causeway.io/global-dns-hosts: a.example"), Loss{}},
		{"CiliumNetworkPolicy", noted(`causeway.io/tls-inspection: "true"`), Loss{}},
		{"CiliumNetworkPolicy", noted("causeway.io/tls-inspection: all"), newSettings},
		{"CiliumLocalRedirectPolicy", "", newSettings},
		{"RoutePolicy", "", newControls},
		{"Ingress", basicAuth, newControls},
		{"Ingress", basicAuth + ", spec: {ingressClassName: cilium}", newControls},
		{"Ingress", basicAuth + ", spec: {ingressClassName: nginx}", Loss{}},
		{"Ingress", noted("nginx.ingress.kubernetes.io/auth-url: 'http://a'"), Loss{}},
	} {
		if got := features(check(t, Checker{Gateway: true}, c.kind, c.object)); got != c.want.Feature {
			t.Errorf("%s {%s}: got %q, want %q", c.kind, c.object, got, c.want.Feature)
		}
		if lost := check(t, Checker{Target: "0.4.0", Gateway: true}, c.kind, c.object); len(lost) > 0 {
			t.Errorf("0.4.0 supports %s {%s}, but got %+v", c.kind, c.object, lost)
		}
	}
}

// "Remove them" alone would delete the exports and the backends.
func TestGeneratedObjectsAreReplacedFirst(t *testing.T) {
	for _, c := range []struct{ kind, annotation, want string }{
		{"Namespace", "causeway.io/export-services: '*'", "ServiceExport"},
		{"Service", "causeway.io/external-host: db.example.com", "EndpointSlice"},
	} {
		lost := check(t, Checker{Target: "0.5.0"}, c.kind, noted(c.annotation))
		if len(lost) != 1 || !strings.Contains(lost[0].Fix, c.want) {
			t.Errorf("%s: got %+v, want a fix that names a %s", c.annotation, lost, c.want)
		}
	}
}

func TestEveryNewAnnotationIsFound(t *testing.T) {
	for _, a := range annotations.All() {
		if len(a.On) == 0 || a.On[0] == "IngressClass" {
			continue
		}
		for _, target := range []string{"0.3.0", Target} {
			lost := check(t, Checker{Target: target, Gateway: true}, a.On[0], noted(a.Name+": x"))
			if strings.Contains(fmt.Sprint(lost), a.On[0]+" a ("+a.Name+")") != version.After(a.Since, target) {
				t.Errorf("%s is from %s, and a rollback to %s loses %+v", a.Name, a.Since, target, lost)
			}
		}
	}
}

func TestUnservedKindsAreNoLoss(t *testing.T) {
	for kind, c := range map[string]Checker{"CiliumLocalRedirectPolicy": {Cilium: true}, "RoutePolicy": {}} {
		if lost := check(t, c, kind, ""); len(lost) > 0 {
			t.Errorf("%s: %+v", kind, lost)
		}
	}
}

func TestUnreadableResourceFailsTheCheck(t *testing.T) {
	forbidden := errors.New("forbidden")
	c := Checker{Target: "0.3.0", List: func(kinds.Kind, func(Object)) error { return forbidden }}
	if err := c.Run(); !errors.Is(err, forbidden) {
		t.Errorf("got %v", err)
	}
}

func TestManyUsersAreCounted(t *testing.T) {
	var lost Losses
	for i := range 1000 {
		lost.Add(newSettings, fmt.Sprint(i))
	}
	if got := lost[0].UsedBy(); len(lost) != 1 || got != "0, 1, 2, 3, 4 and 995 more" || lost.Fatal() {
		t.Errorf("%d losses, the first used by %q", len(lost), got)
	}
}

func TestLastRevision(t *testing.T) {
	const previous = "causeway-" + Target
	history := []Revision{
		{1, "superseded", previous}, {2, "superseded", previous + "-dev"}, {3, "failed", previous},
		{4, "superseded", "causeway-0.1.0"}, {5, "deployed", "causeway-" + version.Number},
	}
	if r, found := LastRevision(history); r.Number != 2 || !found {
		t.Errorf("got %+v", r)
	}
	if r, found := LastRevision(history[2:]); found {
		t.Errorf("without a successful revision: %+v", r)
	}
}

func TestValues(t *testing.T) {
	var lost Losses
	lost.CheckValues(
		parse[Object](t, "{image: a, gateway: {enabled: false}, etcd: {storageSize: 2Gi}, logLevel: debug, podCIDRs: [a]}"),
		parse[Object](t, "{image: b, gateway: {enabled: true}, etcd: {storageSize: 8Gi}, logLevel: info, mtu: 0, new: 1}"),
		parse[Object](t, "{image: a, logLevel: debug, podCIDRs: [a]}"),
		parse[Object](t, "{image: b, gateway: {enabled: true}, etcd: {storageSize: 8Gi}, mtu: 0}"))
	if len(lost) != 1 || lost[0].UsedBy() != "etcd.storageSize, gateway.enabled, logLevel, podCIDRs" {
		t.Errorf("got %+v", lost)
	}
}

func TestL7ServicesBesideKubeProxy(t *testing.T) {
	var services []api.Service
	for name, frontend := range map[string]lb.Frontend{"l4": {}, "l7": {L7: true}, "turned-off": {L7: true, Draining: true}} {
		s := api.Service{Frontends: []api.Frontend{{Frontend: frontend}}}
		s.Name = lb.Name{Namespace: "shop", Name: name}
		services = append(services, s)
	}

	var lost Losses
	lost.CheckBesideKubeProxy(services)
	if len(lost) != 1 || lost[0].UsedBy() != "Service shop/l7" {
		t.Errorf("got %+v, want only shop/l7", lost)
	}
}

func TestServicesOfPeers(t *testing.T) {
	own := lb.Service{Cluster: "east", Global: true}
	bounded := lb.Service{Cluster: "west", Global: true, Annotations: map[string]string{lb.AnnotationOnlyClusters: "a=b"}}
	for _, c := range []struct {
		target   string
		declared []lb.Service
		want     Loss
	}{
		{"0.4.0", []lb.Service{bounded}, peerAnnotations},
		{"0.4.0", []lb.Service{own, bounded}, Loss{}},
		{"0.5.0", []lb.Service{bounded}, Loss{}},
	} {
		var lost Losses
		lost.CheckServices(c.target, "east", []api.Service{{Declared: c.declared}})
		if features(lost) != c.want.Feature {
			t.Errorf("%+v to %s: got %+v, want %q", c.declared, c.target, lost, c.want.Feature)
		}
	}
}
