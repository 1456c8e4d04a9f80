package rollback

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/annotations"
	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/observe/api"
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

// change sets a field of a table until the test ends.
func change[T any](t *testing.T, field *T, value T) {
	before := *field
	t.Cleanup(func() { *field = before })
	*field = value
}

func kindRow(name string) *kinds.Kind {
	return &kinds.All[slices.IndexFunc(kinds.All, func(k kinds.Kind) bool { return k.Name == name })]
}

func annotationRow(t *testing.T, name string) *annotations.Row {
	a, known := annotations.Lookup(name)
	if !known {
		t.Fatalf("there is no annotation %s", name)
	}
	return a.Row
}

// markNew gives the tables every sort of addition, until the test ends.
func markNew(t *testing.T) {
	for _, name := range []string{"CiliumLocalRedirectPolicy", "RoutePolicy"} {
		change(t, &kindRow(name).Since, version.Number)
	}
	change(t, &kindRow("Peering").Added, []kinds.Field{
		{Path: "spec.export", Since: version.Number, Restricts: true}, {Path: "spec.via", Since: version.Number},
	})

	for _, name := range []string{
		"clustermesh.cilium.io/global", "causeway.io/global-dns-hosts", "causeway.io/l7-external",
		lb.AnnotationOnlyClusters, "nginx.ingress.kubernetes.io/auth-type",
	} {
		change(t, &annotationRow(t, name).Since, version.Number)
	}
	change(t, &annotationRow(t, "causeway.io/tls-inspection").Added, map[string]string{"all": version.Number})
}

func check(t *testing.T, c Checker, kind, object string) (lost Losses) {
	t.Helper()
	objects := parse[map[string][]Object](t, `
IngressClass:
- {metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}
- metadata: {name: public, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
  spec: {controller: causeway.io/ingress-controller}
`+kind+": [{kind: "+kind+", "+object+"}]")
	c.Losses = &lost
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
	cases := []struct {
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
	}
	for _, c := range cases {
		if lost := check(t, Checker{Gateway: true}, c.kind, c.object); len(lost) > 0 {
			t.Errorf("%s supports %s {%s}, but got %+v", version.Previous, c.kind, c.object, lost)
		}
	}

	markNew(t)
	for _, c := range cases {
		if got := features(check(t, Checker{Gateway: true}, c.kind, c.object)); got != c.want.Feature {
			t.Errorf("%s {%s}: got %q, want %q", c.kind, c.object, got, c.want.Feature)
		}
	}
}

func TestEveryNewAnnotationIsFound(t *testing.T) {
	for _, a := range annotations.All() {
		if len(a.On) == 0 || a.On[0] == "IngressClass" {
			continue
		}
		t.Run(a.Name, func(t *testing.T) {
			for since, want := range map[string]bool{"": false, version.Number: true} {
				change(t, &a.Since, since)
				lost := check(t, Checker{Gateway: true}, a.On[0], noted(a.Name+": x"))
				if strings.Contains(fmt.Sprint(lost), a.On[0]+" a ("+a.Name+")") != want {
					t.Errorf("with Since %q, a rollback loses %+v", since, lost)
				}
			}
		})
	}
}

func TestUnservedKindsAreNoLoss(t *testing.T) {
	markNew(t)
	for kind, c := range map[string]Checker{"CiliumLocalRedirectPolicy": {Cilium: true}, "BackendTLSPolicy": {}} {
		if lost := check(t, c, kind, ""); len(lost) > 0 {
			t.Errorf("%s: %+v", kind, lost)
		}
	}
}

func TestUnreadableResourceFailsTheCheck(t *testing.T) {
	markNew(t)
	forbidden := errors.New("forbidden")
	c := Checker{List: func(kinds.Kind, func(Object)) error { return forbidden }}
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
	const previous = "causeway-" + version.Previous
	history := []Revision{
		{1, "superseded", previous}, {2, "superseded", previous + "-dev"}, {3, "failed", previous},
		{4, "superseded", "causeway-0.0.9"}, {5, "deployed", "causeway-" + version.Number},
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

func TestServicesOfPeers(t *testing.T) {
	own := lb.Service{Cluster: "east", Global: true}
	bounded := lb.Service{Cluster: "west", Global: true, Annotations: map[string]string{lb.AnnotationOnlyClusters: "a=b"}}
	losses := func(declared ...lb.Service) string {
		var lost Losses
		lost.CheckServices("east", []api.Service{{Declared: declared}})
		return features(lost)
	}
	if got := losses(bounded); got != "" {
		t.Errorf("with a released annotation: got %q", got)
	}

	markNew(t)
	if got := losses(bounded); got != peerAnnotations.Feature {
		t.Errorf("with a new annotation: got %q", got)
	}
	if got := losses(own, bounded); got != "" {
		t.Errorf("with the cluster's own Service: got %q", got)
	}
}

func TestImportOfAllNamespaces(t *testing.T) {
	for object, want := range map[string]int{
		`spec: {export: [a], import: ["*"]}`: 1, `spec: {acceptIntroductions: {import: ["*"]}}`: 1, `spec: {import: [a]}`: 0,
	} {
		if lost := check(t, Checker{}, "Peering", object); len(lost) != want {
			t.Errorf("%s: got %+v, want %d losses", object, lost, want)
		}
	}
}
