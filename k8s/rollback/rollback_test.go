package rollback

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/agent/api"
	"causeway/k8s/etcdkeeper/plan"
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

func TestObjects(t *testing.T) {
	noted := func(annotations string) string { return "metadata: {annotations: {" + annotations + "}}" }
	const (
		basicAuth = "metadata: {annotations: {nginx.ingress.kubernetes.io/auth-type: basic}}"
		extAuth   = "spec: {rules: [{}, {filters: [{type: CORS}, {type: ExternalAuth}]}]}"
		volume    = "spec: {volumes: [{csi: {driver: csi.spiffe.io}}]}"
		istio     = "spec: {containers: [{name: app}, {name: istio-proxy}]}"
	)
	classes := parse[map[string][]Object](t, `
ingressclasses:
- {metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}
- metadata: {name: public, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
  spec: {controller: causeway.io/ingress-controller}
gatewayclasses: [{metadata: {name: causeway}, spec: {controllerName: causeway.io/gateway-controller}}]`)
	for _, c := range []struct {
		plural, object string
		want           Loss
		onlyChained    bool
	}{
		{"peerings", "spec: {path: direct}", Loss{}, false},
		{"peerings", "spec: {export: []}", scopes, false},
		{"peerings", "spec: {import: [shop]}", scopes, false},
		{"peerings", "spec: {via: hub}", hubs, false},
		{"namespaces", "", Loss{}, false},
		{"namespaces", noted(`clustermesh.cilium.io/global: "True"`), Loss{}, false},
		{"namespaces", noted(`clustermesh.cilium.io/global: ""`), localNamespaces, false},
		{"services", noted("causeway.io/failover: west"), Loss{}, false},
		{"services", noted(`causeway.io/l7-external: "false"`), serviceAnnotations, false},
		{"services", noted("causeway.io/global-dns-hosts: a.example"), serviceAnnotations, false},
		{"services", noted("service.cilium.io/lb-l7: enabled"), chainedL7, true},
		{
			"services", noted(`service.cilium.io/global: "true"`) + ", spec: {externalTrafficPolicy: Cluster}",
			chainedNodePorts, true,
		},
		{"pods", volume, svidVolumes, false},
		{"pods", volume + ", status: {phase: Succeeded}", Loss{}, false},
		{"pods", istio, sidecars, false},
		{"pods", istio + ", " + noted(`causeway.io/sidecar: "false"`), Loss{}, false},
		{"pods", "spec: {containers: [{name: istio-proxy}]}", Loss{}, false},
		{"ciliumnetworkpolicies", noted(`causeway.io/fqdn-gateways: "true"`), fqdnGateways, false},
		{"ciliumnetworkpolicies", noted("causeway.io/tls-inspection: all"), inspectAll, false},
		{
			"ciliumclusterwidenetworkpolicies", "specs: [{ingress: [{authentication: {mode: required}}]}]",
			chainedAuthentication, true,
		},
		{"ciliumlocalredirectpolicies", "", localRedirects, false},
		{"nodepools", "spec: {template: {spec: {startupTaints: [{key: causeway.io/agent-not-ready}]}}}", startupTaints, false},
		{"routepolicies", "", routePolicies, false},
		{"ciliumclusterwideenvoyconfigs", "status: {conditions: [{reason: Pending}]}", envoyConfigs, false},
		{"ciliumenvoyconfigs", "status: {conditions: [{reason: GeneratedByCilium}]}", Loss{}, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/auth-tls-secret: a/b"), hostControls, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/auth-tls-verify-client: 'off'"), Loss{}, false},
		{"ingresses", noted("causeway.io/auth-url-ca-secret: ca"), authServiceCA, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/auth-url: 'http://a/$host$request_uri'"), Loss{}, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/auth-url: 'http://a/$hostname'"), gatewayAnnotations, false},
		{"ingresses", basicAuth, gatewayAnnotations, false},
		{"ingresses", basicAuth + ", spec: {ingressClassName: cilium}", gatewayAnnotations, false},
		{"ingresses", basicAuth + ", spec: {ingressClassName: nginx}", Loss{}, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/auth-url: 'http://a'"), Loss{}, false},
		{"ingresses", noted("nginx.ingress.kubernetes.io/affinity-mode: persistent"), gatewayAnnotations, false},
		{"gateways", "spec: {gatewayClassName: causeway, listeners: [{protocol: UDP}]}", chainedL7, true},
		{"gateways", "spec: {gatewayClassName: istio, listeners: [{protocol: UDP}]}", Loss{}, false},
		{"httproutes", extAuth, routeFilters, false},
		{"httproutes", extAuth + ", status: {parents: [{controllerName: istio.io/gateway}]}", Loss{}, false},
		{"grpcroutes", "spec: {parentRefs: [{kind: Service}]}", chainedL7, true},
	} {
		for _, chained := range []bool{false, true} {
			var lost Losses
			checker := Checker{Losses: &lost, Chained: chained, Gateway: true, CSIDriver: "csi.spiffe.io"}
			err := checker.Run(func(r Resource, each func(Object)) error {
				for _, class := range classes[r.Plural] {
					each(class)
				}
				if r.Plural == c.plural {
					each(parse[Object](t, "{"+c.object+"}"))
				}
				return nil
			})
			want := c.want.Feature
			if c.onlyChained && !chained {
				want = ""
			}
			if got := features(lost); got != want || err != nil {
				t.Errorf("%s {%s}, chained %t: %q, %v, want %q", c.plural, c.object, chained, got, err, want)
			}
		}
	}
}

// The fix for these would be to delete objects that Cilium enforces.
func TestCiliumsObjectsAreNoLoss(t *testing.T) {
	objects := parse[map[string][]Object](t, `
pods: [{metadata: {labels: {k8s-app: cilium}}}]
ciliumenvoyconfigs: [{}]
ciliumlocalredirectpolicies: [{}]
nodepools: [{spec: {template: {spec: {startupTaints: [{key: node.cilium.io/agent-not-ready}]}}}}]`)
	for chained, want := range map[bool]string{true: "", false: "local redirects; startup taints; CiliumEnvoyConfigs"} {
		var lost Losses
		err := Checker{Losses: &lost, Chained: chained, Gateway: true}.Run(func(r Resource, each func(Object)) error {
			for _, o := range objects[r.Plural] {
				each(o)
			}
			return nil
		})
		if got := features(lost); got != want || err != nil {
			t.Errorf("chained %t: %q, %v, want %q", chained, got, err, want)
		}
	}
}

func TestUnreadableResourceFailsTheCheck(t *testing.T) {
	forbidden := errors.New("forbidden")
	if err := (Checker{}).Run(func(Resource, func(Object)) error { return forbidden }); !errors.Is(err, forbidden) {
		t.Errorf("got %v", err)
	}
}

func TestManyUsersAreCounted(t *testing.T) {
	var lost Losses
	for i := range 1000 {
		lost.Add(sidecars, fmt.Sprint(i))
	}
	if got := lost[0].UsedBy(); len(lost) != 1 || got != "0, 1, 2, 3, 4 and 995 more" || lost.Fatal() {
		t.Errorf("%d losses, the first used by %q", len(lost), got)
	}
}

func TestMesh(t *testing.T) {
	for text, want := range map[string]Loss{
		`{"peers": [{"path": "transit", "transit": {"up": true}}]}`: {},
		`{"peers": [{"scope": {"export": []}}]}`:                    scopes,
		`{"peers": [{"state": "left", "scope": {"export": []}}]}`:   {},
		`{"peers": [{"idAlias": {"knownAs": 130}}]}`:                aliasIDs,
		`{"peers": [{"transit": {"hub": "north"}}]}`:                hubs,
		`{"peers": [{"transit": {"spoke": true}}]}`:                 hubs,
		`{"problemDetails": [{"id": "merge-unfinished"}]}`:          merges,
		`no response`: unknownPeers,
	} {
		var status api.Status
		var lost Losses
		if lost.CheckMesh(&status, json.Unmarshal([]byte(text), &status)); features(lost) != want.Feature {
			t.Errorf("%s: %+v, want %q", text, lost, want.Feature)
		}
	}
}

func TestEtcd(t *testing.T) {
	for _, c := range []struct {
		slots   string
		members int
		chart   bool
		want    Loss
	}{
		{"{role: voter, dir: /var/lib/causeway/etcd/t}", 1, true, Loss{}},
		{"{role: voter, dir: /var/lib/causeway/etcd/t/n-0-2}", 1, false, Loss{}},
		{"{role: voter, dir: /var/lib/causeway/etcd/t/n-0-2}", 1, true, movedEtcd},
		{"{index: 1, role: voter}", 1, false, renumberedEtcd},
		{"{role: voter}", 3, false, changingEtcd},
		{"{role: voter}, {index: 1, role: voter}, {index: 2, role: learner}", 3, false, changingEtcd},
	} {
		var lost Losses
		lost.CheckEtcd(parse[plan.State](t, "{onNodes: true, token: t, slots: ["+c.slots+"]}"), c.members, c.chart)
		if features(lost) != c.want.Feature {
			t.Errorf("%+v: got %q", c, features(lost))
		}
	}
}

func TestGrownEtcd(t *testing.T) {
	const slots = "slots: [{role: voter}, {index: 1, role: voter}, {index: 2, role: voter}]"
	for _, c := range []struct {
		state string
		chart bool
		want  Loss
	}{
		{"generation: 0", false, Loss{}},
		{"generation: 1", false, rebuiltEtcd},
		{"generation: 3", true, Loss{}}, // as after an upgrade with Helm 3
		{"generation: 3, epoch: 2", true, rebuiltEtcd},
	} {
		var lost Losses
		if lost.CheckEtcd(parse[plan.State](t, "{"+c.state+", "+slots+"}"), 3, c.chart); features(lost) != c.want.Feature {
			t.Errorf("%+v: got %q", c, features(lost))
		}
	}
}

func TestChartWouldShrinkEtcd(t *testing.T) {
	for members, fatal := range map[int]bool{1: false, 3: true} {
		var lost Losses
		if lost.CheckMembers(parse[Object](t, "{etcd: {members: 1}}"), members); lost.Fatal() != fatal {
			t.Errorf("with %d members: %+v", members, lost)
		}
	}
}

func TestLastRevision(t *testing.T) {
	history := []Revision{{1, "superseded", ""}, {2, "superseded", ""}, {3, "failed", ""}, {4, "deployed", "v0.4.0"}}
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
	if len(lost) != 2 || !lost[0].Fatal || lost[0].UsedBy() != "etcd.storageSize" ||
		lost[1].UsedBy() != "gateway.enabled, logLevel" {
		t.Errorf("got %+v", lost)
	}
}
