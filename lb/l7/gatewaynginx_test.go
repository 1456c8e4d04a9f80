package l7

import (
	"crypto/sha1"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/yaml"

	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// nginxIngress returns an Ingress from a path of a.test to the Service web. In the
// annotations, which are YAML, "@" is ingress-nginx's prefix.
func nginxIngress(t *testing.T, path, annotations string) gateway.Object {
	t.Helper()
	ing := &networkingv1.Ingress{}
	ing.Name = "at" + strings.ReplaceAll(path, "/", "-")
	err := yaml.Unmarshal(fmt.Appendf(nil, `spec: {ingressClassName: causeway, rules: [{host: a.test, http: {paths: [
		{path: %s, pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}]}}]}`, path), ing)
	if err == nil {
		err = yaml.Unmarshal([]byte(strings.ReplaceAll(annotations, "@", "nginx.ingress.kubernetes.io/")), &ing.Annotations)
	}
	if err != nil {
		t.Fatal(err)
	}
	return ing
}

func secretWith(name, key, value string) gateway.Object {
	s := &corev1.Secret{StringData: map[string]string{key: value}}
	s.Name = name
	return s
}

// translate serves objects of the namespace shop on a listener, as the controller
// would. The Services web and sso exist.
func (e *edge) translate(listener string, objects ...gateway.Object) {
	e.t.Helper()
	for _, name := range []string{"web", "sso"} {
		s := &corev1.Service{Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 80}}}}
		s.Name = name
		objects = append(objects, s)
	}
	translator := gateway.New(gateway.Config{Standalone: true})
	for _, o := range objects {
		o.SetNamespace("shop")
		translator.Put(o)
	}
	changes := translator.Flush(time.Now())
	for _, event := range changes.Events {
		e.t.Errorf("%s: %s", event.Object.GetName(), event.Message)
	}
	for _, row := range changes.Rows {
		if row.Route != nil {
			row.Route.Parents = []routing.Parent{{Listener: routing.ListenerKey{Of: edgeID, Name: listener}}}
		}
		if row.Route != nil || row.Users != nil {
			e.put(row)
		}
	}
}

func TestIngressAnnotationsThroughTheProxy(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		e := newEdge(t, nil, plain)
		e.httpService(t, "web", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Powered-By", "php")
			reporter("web")(w, r)
		}, nil)
		e.httpService(t, "sso", func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Cookie") != "session=ok" || r.Header.Get("X-Asked") != "GET a.test" {
				w.WriteHeader(http.StatusUnauthorized)
			}
			w.Header().Set("X-Auth-Request-User", "al")
		}, nil)
		sum := sha1.Sum([]byte("secret"))
		e.translate("web",
			secretWith("users", "auth", "al:{SHA}"+base64.StdEncoding.EncodeToString(sum[:])),
			nginxIngress(t, "/docs", `
@server-alias: b.test
@from-to-www-redirect: "true"
@server-snippet: proxy_hide_header X-Powered-By;
@configuration-snippet: |
  more_set_headers "X-Frame-Options: DENY" "Request-Id: $req_id";
  proxy_set_header X-Client $remote_addr;
  proxy_set_header X-Internal "";`),
			nginxIngress(t, "/basic", "@auth-type: basic\n@auth-secret: users\n@auth-realm: Shop"),
			nginxIngress(t, "/sso", `
@auth-url: http://sso.shop.svc.cluster.local/check
@auth-signin: https://login.test/?rm=$request_method
@auth-snippet: proxy_set_header X-Asked "$request_method $best_http_host";
@configuration-snippet: |
  auth_request_set $user $upstream_http_x_auth_request_user;
  proxy_set_header X-User $user;`))
		c := clientOf(t, e.address, http2, nil)

		got := send(t, c, "GET http://b.test/docs.html", "X-Internal: 1")
		want(t, "the alias", got.seen.Host, "b.test")
		want(t, "request headers",
			fmt.Sprint(got.seen.Header["X-Client"], got.seen.Header["X-Internal"]), "[127.0.0.1] []")
		want(t, "response headers", fmt.Sprint(got.Header["X-Frame-Options"], got.Header["X-Powered-By"]), "[DENY] []")
		want(t, "the request ID", got.Header.Get("Request-Id"), got.seen.Header.Get("X-Request-Id"))
		want(t, "www", send(t, c, "GET http://www.a.test/x?y").Header.Get("Location"), "http://a.test/x?y")

		got = send(t, c, "GET http://b.test/basic")
		want(t, "no password", got.StatusCode, 401)
		want(t, "the realm", strings.Contains(got.Header.Get("WWW-Authenticate"), `realm="Shop"`), true)
		password := "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte("al:secret"))
		got = send(t, c, "GET http://a.test/basic", password)
		want(t, "a password",
			fmt.Sprint(got.StatusCode, got.seen.Header["Authorization"], got.Header["X-Powered-By"]), "200 [] []")

		want(t, "no session", send(t, c, "GET http://a.test/sso").Header.Get("Location"),
			"https://login.test/?rm=GET&rd=http://a.test%2Fsso")
		got = send(t, c, "GET http://a.test/sso", "Cookie: session=ok", "X-User: admin")
		want(t, "a session", fmt.Sprint(got.seen.Header["X-User"]), "[al]")
	})
}

func TestIngressClientCertificatesThroughTheProxy(t *testing.T) {
	e := newEdge(t, nil)
	server := e.certificate("server", "a.test")
	alice := newKeyPair(t, "alice")
	bob := newKeyPair(t, "bob")
	e.listen(https("web", "", server))
	e.httpService(t, "web", nil, nil)
	e.translate("web", secretWith("ca", "ca.crt", alice.Chain),
		nginxIngress(t, "/a", "@auth-tls-secret: shop/ca"), nginxIngress(t, "/b", "{}"))
	as := func(who *tls.Certificate, path string) string {
		cfg := trusting(server)
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return who, nil }
		got := send(t, clientOf(t, e.address, true, cfg), "GET https://a.test"+path, "Ssl-Client-Subject-Dn: CN=root")
		return fmt.Sprint(got.StatusCode, got.seen.Header["Ssl-Client-Subject-Dn"])
	}
	for _, path := range []string{"/a", "/b"} {
		want(t, "alice", as(&alice.tls, path), "200 [CN=alice]")
		want(t, "another CA", as(&bob.tls, path), "400 []")
		want(t, "no certificate", as(&tls.Certificate{}, path), "400 []")
	}
	want(t, "another path", as(&alice.tls, "/c"), "404 []")
}
