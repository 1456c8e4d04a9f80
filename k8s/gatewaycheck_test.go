package k8s

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/k8s/gatewaycheck"
	"causeway/k8s/internal/apitest"
	"causeway/k8s/objects"
)

// readOnly fails a test on any request that could change or watch something, or
// that lists all Secrets.
type readOnly struct {
	t    *testing.T
	next http.RoundTripper
}

func (r readOnly) RoundTrip(request *http.Request) (*http.Response, error) {
	u := request.URL
	if request.Method != http.MethodGet || u.Query().Has("watch") ||
		(strings.HasSuffix(u.Path, "/secrets") && !u.Query().Has("fieldSelector")) {
		r.t.Errorf("the check sent %s %s", request.Method, u)
	}
	return r.next.RoundTrip(request)
}

// TestGatewayCheck runs the check on a cluster without Causeway and without CRDs.
func TestGatewayCheck(t *testing.T) {
	testenv.Merge(t, testenv.Gateway)
	s := apitest.Start(t)
	ctx := t.Context()
	create := metav1.CreateOptions{}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	core := s.Client.CoreV1()
	named := func(name string) metav1.ObjectMeta { return metav1.ObjectMeta{Name: name} }
	for _, namespace := range []string{"shop", "ingress-nginx"} {
		must(core.Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: named(namespace)}, create))
	}
	must(core.Services("shop").Create(ctx, &corev1.Service{
		ObjectMeta: named("web"), Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}},
	}, create))
	must(core.Secrets("shop").Create(ctx, &corev1.Secret{
		ObjectMeta: named("users"), StringData: map[string]string{"auth": "al:hunter2 !"},
	}, create))
	must(core.ConfigMaps("ingress-nginx").Create(ctx, &corev1.ConfigMap{
		Name: "x", Labels: map[string]string{"app.kubernetes.io/name": "ingress-nginx"},
		Data: map[string]string{"whitelist-source-range": "10.0.0.0/8"},
	}, create))
	for name, service := range map[string]string{"basic": "web", "lost": "nope", "plain": "web"} {
		ing := &networkingv1.Ingress{ObjectMeta: named(name)}
		must(nil, yaml.Unmarshal(fmt.Appendf(nil, `{ingressClassName: nginx, rules: [{host: %s.test, http: {paths: [
			{path: /, pathType: Prefix, backend: {service: {name: %s, port: {number: 80}}}}]}}]}`, name, service), &ing.Spec))
		if prefix := "nginx.ingress.kubernetes.io/"; name != "plain" {
			ing.Annotations = map[string]string{
				prefix + "whitelist-source-range": "10.0.0.0/8",
				prefix + "auth-type":              "basic", prefix + "auth-secret": "users",
			}
		}
		must(s.Client.NetworkingV1().Ingresses("shop").Create(ctx, ing, create))
	}

	check := func(token, namespace string) string {
		reader, err := objects.NewReader(&rest.Config{
			Host: "https://" + s.Address, BearerToken: token,
			CAFile:        s.File("ca.crt"),
			WrapTransport: func(next http.RoundTripper) http.RoundTripper { return readOnly{t, next} },
		})
		must(nil, err)
		report, err := gatewaycheck.Cluster(ctx, reader, namespace)
		if err != nil {
			return err.Error()
		}
		var verdicts []string
		for _, o := range report.Objects {
			verdicts = append(verdicts, o.Name+"="+string(o.Verdict))
		}
		text, _ := json.Marshal(report)
		return strings.Join(verdicts, " ") + " " + string(text)
	}
	expect := func(got string, parts ...string) {
		t.Helper()
		for _, part := range append(parts, "!hunter2", "!CiliumEnvoyConfigs", "!RoutePolicies") {
			if part, absent := strings.CutPrefix(part, "!"); strings.Contains(got, part) == absent {
				t.Errorf("want %q: %t, in\n%s", part, !absent, got)
			}
		}
	}
	expect(check(apitest.AdminToken, ""), "basic=closed lost=closed plain=exposed", "not an htpasswd file", `!"assumed"`)
	expect(check(apitest.AdminToken, "default"), `"objects":[]`)
	expect(check(apitest.GuestToken, "shop"), "you may not list Ingresses in the namespace shop")

	rbac := s.Client.RbacV1()
	must(rbac.Roles("shop").Create(ctx, &rbacv1.Role{ObjectMeta: named("view"), Rules: []rbacv1.PolicyRule{{
		Verbs: []string{"get", "list"}, APIGroups: []string{"", networkingv1.GroupName},
		Resources: []string{"ingresses", "services", "configmaps"},
	}}}, create))
	must(rbac.RoleBindings("shop").Create(ctx, &rbacv1.RoleBinding{
		ObjectMeta: named("view"), Subjects: []rbacv1.Subject{{Kind: rbacv1.UserKind, Name: "guest"}},
		RoleRef: rbacv1.RoleRef{Kind: "Role", Name: "view"},
	}, create))
	var got string
	testenv.Eventually(t, "the role takes effect", func() bool {
		got = check(apitest.GuestToken, "shop")
		return !strings.HasPrefix(got, "you may not")
	})
	expect(got, "basic=works lost=closed plain=works", "Service shop/nope does not exist",
		`"assumed":[{"kind":"Secret","namespace":"shop","name":"users"}]`, "You may not read some Secrets",
		"Other namespaces' Ingresses are not visible", `"errors":["you may not read ingress-nginx`)
	expect(check(apitest.GuestToken, ""), "check one with --namespace")

	s.CreateAll(t, lenientCRD("httproutes", "HTTPRoute", "gateway.networking.k8s.io")+lenientCRD("gateways", "Gateway", "gateway.networking.k8s.io")+
		lenientCRD("securitypolicies", "SecurityPolicy", "gateway.envoyproxy.io")+routesOfAnotherController)
	expect(check(apitest.AdminToken, "default"), "edge=works guarded=exposed open=works orphan=closed", "SecurityPolicy default/login")
}

func lenientCRD(plural, kind, group string) string {
	return fmt.Sprintf(`---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
 metadata: {name: %[1]s.%[3]s, annotations: {api-approved.kubernetes.io: unapproved}},
 spec: {group: %[3]s, scope: Namespaced, names: {plural: %[1]s, kind: %[2]s}, versions: [{name: v1, served: true, storage: true,
   schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
`, plural, kind, group)
}

const routesOfAnotherController = `---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: default},
 spec: {gatewayClassName: eg, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: guarded, namespace: default}, spec: {parentRefs: [{name: edge}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: orphan, namespace: default}, spec: {parentRefs: [{name: gone}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: open, namespace: default},
 spec: {parentRefs: [{name: edge}], hostnames: [a.test], rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]}]}}
---
{apiVersion: gateway.envoyproxy.io/v1, kind: SecurityPolicy, metadata: {name: login, namespace: default},
 spec: {targetRefs: [{kind: HTTPRoute, name: guarded}]}}
`
