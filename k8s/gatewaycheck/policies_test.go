package gatewaycheck

import (
	"strings"
	"testing"

	"causeway/k8s/precheck"
)

func TestNetworkPolicies(t *testing.T) {
	const (
		service = `---
{apiVersion: v1, kind: Service, metadata: {name: a}, spec: {selector: {app: a},
  ports: [{name: web, port: 80, targetPort: http}, {name: api, port: 8080}]}}
`
		workload = service + `---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {template: {metadata: {labels: {app: a, tier: web}},
  spec: {containers: [{name: a, ports: [{name: http, containerPort: 3000}]}]}}}}
`
		nginx    = "from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}}]"
		gateways = "from: [{namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}}]"
	)
	allow := func(labels, rule string) string {
		return "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: " +
			"{podSelector: {matchLabels: {" + labels + "}}, ingress: [{" + rule + "}]}}\n"
	}
	clusterwide := func(rules string) string {
		return "---\n{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: p}, spec: " +
			"{endpointSelector: {}, " + rules + "}}\n"
	}
	for name, tc := range map[string]struct{ objects, want string }{
		"only ingress-nginx":    {service + allow("app: a", nginx), "closed"},
		"all namespaces":        {allow("", "from: [{namespaceSelector: {}}]"), "closed"},
		"external lock-down":    {service + clusterwide("ingress: [{fromEntities: [cluster]}]"), "differs"},
		"no egress":             {service + clusterwide("egress: [{toEntities: [host]}]"), "closed"},
		"egress to the cluster": {service + clusterwide("egress: [{toEntities: [cluster]}]"), "works"},
		"other pods":            {service + allow("app: b", nginx), "works"},
		"a label of the pod":    {workload + allow("tier: web", nginx), "closed"},
		"not one of the pod":    {workload + allow("role: db", nginx), "works"},
		"unknown labels":        {service + allow("tier: web", nginx), "differs"},
		"unknown but allowed":   {allow("app: a", gateways+", ports: [{port: 1}]"), "works"},
		"target ports":          {workload + allow("", gateways+", ports: [{port: http}, {port: 8080}]"), "works"},
		"the Service's port":    {workload + allow("", gateways+", ports: [{port: 80}, {port: 8080}]"), "closed"},
		"any address":           {allow("", "from: [{ipBlock: {cidr: 0.0.0.0/0}}]"), "works"},
		"entity":                {allow("", nginx) + clusterwide("ingress: [{fromEntities: [ingress, world]}]"), "works"},
		"deny":                  {allow("", gateways) + clusterwide("ingressDeny: [{fromEntities: [all]}]"), "closed"},
		"only egress":           {clusterwide("egress: [{toEndpoints: [{}]}]"), "works"},
	} {
		t.Run(name, func(t *testing.T) { expect(t, checkText(t, ingress("a", "nginx", "")+tc.objects), "a="+tc.want) })
	}
	expect(t, checkText(t, ingress("a", "nginx", "@auth-url: http://sso.auth.svc/")+
		strings.Replace(allow("", nginx), "name: p", "name: p, namespace: auth", 1)),
		"a=closed", "Service auth/sso", "NetworkPolicy auth/p", "causeway.io/entity: ingress")
}

func TestPrintedGrantsSuffice(t *testing.T) {
	text := ingress("a", "nginx", "@auth-tls-secret: infra/ca, @auth-tls-verify-client: 'true'") +
		ingress("b", "nginx", "@auth-tls-secret: infra/ca, @auth-type: basic, @auth-secret: auth/users")
	r := checkText(t, text)
	expect(t, r, "a=closed b=closed")
	if len(r.Grants) != 2 {
		t.Errorf("got the grants %s", encoded(r.Grants))
	}
	expect(t, checkText(t, text+precheck.Manifests(r.Grants...)), "a=works b=works", `!"grants"`)
}

func TestHarmlessAnnotations(t *testing.T) {
	const foreign = "traefik.ingress.kubernetes.io/router.priority: '1'"
	r := checkText(t, ingress("a", "nginx", "@set-real-ip-from: 10.0.0.0/8")+ingress("b", "nginx", foreign)+`---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx}, spec: {controller: k8s.io/ingress-nginx}}`)
	expect(t, r, "a=works b=works", "set-real-ip-from")
	if !r.Passed(true) {
		t.Error("the strict check failed")
	}
	expect(t, checkText(t, ingress("a", "traefik", foreign)+ingress("b", "nginx", "@whitelist-source-rang: 10.0.0.0/8")),
		"a=differs b=closed")
}

func TestOtherControllersProtections(t *testing.T) {
	const iap = `---
{apiVersion: v1, kind: Service, metadata: {name: b, annotations: {cloud.google.com/backend-config: '{"default": "login"}'}},
  spec: {ports: [{name: web, port: 8080}]}}`
	r := checkText(t, ingress("a", "causeway", "k8s.apisix.apache.org/allowlist-source-range: 192.0.2.0/24")+
		ingress("b", "gce", "")+
		ingress("c", "gce", "kubernetes.io/ingress.allow-http: 'false'")+
		ingress("d", "gce-internal", "")+
		ingress("e", "alb", "")+
		ingress("f", "alb", "alb.ingress.kubernetes.io/scheme: internet-facing")+
		ingress("g", "nginx-internal", "@whitelist-source-range: 10.0.0.0/8")+
		ingress("h", "gce", "cert-manager.io/private-key-size: '4096'")+iap)
	expect(t, r, "a=closed b=closed c=differs d=exposed e=exposed f=differs g=works h=works", "sign-in", "seems to be private")
}

func TestLostPortsAndTargets(t *testing.T) {
	policy := func(target string) string {
		return "---\n{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: p}, spec: {basicAuth: " +
			"{secretRef: {name: users}}, targetRefs: [{group: networking.k8s.io, kind: Ingress, name: " + target + "}]}}\n"
	}
	expect(t, checkText(t, ingress("a", "", "")+policy("a")), "a=works")
	expect(t, checkText(t, ingress("a", "", "")+policy("aa")), "a=works p=exposed", "Ingress shop/aa was not found")
	expect(t, checkText(t, `{apiVersion: v1, kind: ConfigMap, metadata: {name: tcp-services}, data: {22: "git/ssh:22"}}`),
		"tcp-services=closed", "TCP port 22 to git/ssh:22", "TCPRoute")
}
