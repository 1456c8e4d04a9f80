package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/testbed"
)

// signInObjects protects the Service app with oauth2-proxy, by an Ingress on port
// 80 and by an HTTPRoute on port 8000. The Service checks the ID token itself, and
// takes the issuer's URL.
const signInObjects = `apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: app
  annotations:
    nginx.ingress.kubernetes.io/auth-url: http://oauth2-proxy.default.svc.cluster.local/oauth2/auth
    nginx.ingress.kubernetes.io/auth-signin: $scheme://$best_http_host/oauth2/start?rd=$escaped_request_uri
    nginx.ingress.kubernetes.io/auth-response-headers: X-Auth-Request-Email, Authorization
spec:
  rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: oauth2-proxy}
spec:
  rules: [{http: {paths: [{path: /oauth2, pathType: Prefix, backend: {service: {name: oauth2-proxy, port: {number: 80}}}}]}}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: causeway
  listeners: [{name: http, port: 8000, protocol: HTTP}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: app}
spec:
  parentRefs: [{name: edge}]
  rules:
  - filters:
    - type: ExternalAuth
      externalAuth:
        protocol: HTTP
        backendRef: {name: oauth2-proxy, port: 80}
        http:
          allowedHeaders: [Cookie, Accept]
          allowedResponseHeaders: [X-Auth-Request-Email, Authorization]
    backendRefs: [{name: app, port: 80}]
---
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: token}
spec:
  targetRefs: [{kind: Service, name: app, sectionName: http}]
  jwt:
    providers:
    - issuer: %s
      audiences: [test]
      jwks: {url: "http://issuer.default.svc/oidc/.well-known/jwks.json"}
      claimToHeaders: [{claim: sub, header: X-Subject}]
`

// staffOnly requires the password "pass word" for the Service wiki.
const staffOnly = `{apiVersion: v1, kind: Secret, metadata: {name: staff}, stringData: {auth: "%s:$apr1$saltsalt$qYpLAVWkBvXFyDme7.oc1/"}}
---
apiVersion: causeway.io/v1
kind: RoutePolicy
metadata: {name: staff}
spec:
  targetRefs: [{kind: Service, name: wiki, sectionName: http}]
  basicAuth: {secretRef: {name: staff}}
`

// signInBed is one cluster with an application, oauth2-proxy and an OIDC issuer.
type signInBed struct {
	*edge
	authorizer *testbed.PodStatus
	// probes counts the requests for /probe that have reached the application.
	probes atomic.Int32
}

// A browser signs in through oauth2-proxy and an OIDC issuer. Without oauth2-proxy
// or the gateway proxy, not even a browser that has signed in gets through.
func TestGatewaySignIn(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Bed(t)
	testenv.Tools(t, "chromium", "curl")
	t.Parallel()
	b := newSignInBed(t)
	pages := map[string]*browser.Page{
		"Ingress": b.signIn("80", "ann"), "HTTPRoute": b.signIn("8000", "bob"),
	}
	expect := func(when string, results map[string]string) {
		t.Helper()
		for name, page := range pages {
			before := b.probes.Load()
			got := probeFrom(page)
			reached := b.probes.Load() != before
			t.Logf("%s, by the %s: the browser gets %s, and the application is reached: %v", when, name, got, reached)
			if got != results[name] || reached != (got == "200") {
				t.Errorf("want %s", results[name])
			}
		}
	}
	expect("after signing in", map[string]string{"Ingress": "200", "HTTPRoute": "200"})

	// The agent would restart the proxy.
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	proxy := b.gatewayPID()
	b.kill(agent)
	if proxy <= 0 {
		t.Fatal("the agent reports no gateway proxy")
	}
	b.must(syscall.Kill(proxy, syscall.SIGKILL))
	expect("with the proxy killed", map[string]string{"Ingress": "no response", "HTTPRoute": "no response"})
	before := b.probes.Load()
	b.start(agent)
	b.awaitSignInRedirect("80")
	b.awaitSignInRedirect("8000")
	if b.probes.Load() != before {
		t.Error("an anonymous request got through while the proxy restarted")
	}
	expect("with the proxy restarted", map[string]string{"Ingress": "200", "HTTPRoute": "200"})

	b.must(syscall.Kill(b.authorizer.PID, syscall.SIGKILL))
	expect("with oauth2-proxy killed", map[string]string{"Ingress": "500", "HTTPRoute": "403"})

	b.basicAuthInMesh()
}

func newSignInBed(t *testing.T) *signInBed {
	oauth2Proxy := buildSignInTool(t, "oauth2-proxy", "github.com/oauth2-proxy/oauth2-proxy/v7")
	issuer := buildSignInTool(t, "issuer", "./issuer")
	b := &signInBed{edge: newEdge(&mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east"}})})}
	start := func(name string, command ...string) *testbed.PodStatus {
		b.declare(name, name, "")
		return b.pod(testbed.PodSpec{
			Cluster: "east", Node: "node2", Name: name, Labels: map[string]string{"app": name}, ReadyPort: 8080,
			Command: command,
		})
	}
	public := b.relay(func(ctx context.Context) (net.Conn, error) {
		return b.bed.Internals().DialIn(ctx, b.bed.Internals().PodNS("east", "issuer"), "tcp", "127.0.0.1:8080")
	})
	private := net.JoinHostPort(start("issuer", issuer, "-listen=:8080", "-host="+public).Address.String(), "8080")
	b.authorizer = start("oauth2-proxy", oauth2Proxy, "--http-address=:8080", "--provider=oidc",
		"--client-id=test", "--client-secret=test", "--scope=openid email", "--email-domain=example.com",
		"--oidc-issuer-url=http://"+public+"/oidc", "--skip-oidc-discovery", "--login-url=http://"+public+"/oidc/authorize",
		"--redeem-url=http://"+private+"/oidc/token", "--oidc-jwks-url=http://"+private+"/oidc/.well-known/jwks.json",
		"--cookie-secret="+strings.Repeat("s", 32), "--cookie-secure=false", "--upstream=static://200",
		"--skip-provider-button", "--set-xauthrequest", "--set-authorization-header")
	b.declare("app", "app", "")
	b.listenIn("app", func() (io.Closer, error) {
		listener, err := net.Listen("tcp", ":8080")
		server := &http.Server{Handler: http.HandlerFunc(b.serveApp)}
		if err == nil {
			go server.Serve(listener)
		}
		return server, err
	})
	b.applyObjects(fmt.Sprintf(signInObjects, "http://"+public+"/oidc"))
	return b
}

// buildSignInTool builds a program of testbed/thirdparty/oauth2proxy. "go run" caches the
// linked program, unlike "go build".
func buildSignInTool(t *testing.T, name, pkg string) string {
	program := filepath.Join(t.TempDir(), name)
	cmd := exec.CommandContext(t.Context(), "go", "run", "-exec", "cp", pkg, program)
	cmd.Dir = "../thirdparty/oauth2proxy"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", name, err, out)
	}
	return program
}

func (b *signInBed) serveApp(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/probe" {
		b.probes.Add(1)
	}
	w.Header().Set("Cache-Control", "no-store")
	fmt.Fprintf(w, "%s for %s, subject %s", r.RequestURI, r.Header.Get("X-Auth-Request-Email"), r.Header.Get("X-Subject"))
}

// relay returns a loopback address that leads into the test-bed, for the browser.
func (b *signInBed) relay(dial func(context.Context) (net.Conn, error)) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	b.must(err)
	var relays sync.WaitGroup
	b.Cleanup(func() {
		listener.Close()
		relays.Wait()
	})
	relays.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			relays.Go(func() {
				defer client.Close()
				defer context.AfterFunc(b.Context(), func() { client.Close() })()
				if server, err := dial(b.Context()); err == nil {
					relays.Go(func() { io.Copy(server, client); server.Close() })
					io.Copy(client, server)
				}
			})
		}
	})
	return listener.Addr().String()
}

// awaitSignInRedirect waits until an anonymous client is sent to sign in.
func (b *signInBed) awaitSignInRedirect(port string) {
	b.Helper()
	transport := &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return b.dial(ctx, "tcp", port) }, DisableKeepAlives: true,
	}
	b.eventually("port "+port+" redirects an anonymous client", func() string {
		ctx, cancel := context.WithTimeout(b.Context(), mayTake)
		defer cancel()
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+edgeHost+"/probe", nil)
		request.Header.Set("X-Auth-Request-Email", "root@example.com")
		response, err := transport.RoundTrip(request)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		if body, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusFound {
			return fmt.Sprintf("%s: %.200s\n%s", response.Status, body, b.command("east/node1", "clustermesh", "gateway", "list"))
		}
		return ""
	})
}

// signIn opens a page of the application in a new browser, and signs in.
func (b *signInBed) signIn(port, user string) *browser.Page {
	b.awaitSignInRedirect(port)
	site := "http://" + b.relay(func(ctx context.Context) (net.Conn, error) { return b.dial(ctx, "tcp", port) })
	page := browser.Start(b.T)
	page.Open(site + "/orders?page=2")
	page.Click("#user")
	page.Type(user)
	page.Click("#submit")
	page.WaitText("body", fmt.Sprintf("/orders?page=2 for %s@example.com, subject %[1]s", user))
	b.Logf("port %s: the browser shows %q", port, page.Eval("document.body.innerText"))
	return page
}

// probeFrom requests /probe with a page's cookies, and returns the status.
func probeFrom(page *browser.Page) string {
	page.Eval(`(window.probed = "", void fetch("/probe", {redirect: "manual", signal: AbortSignal.timeout(20000)}).then(
		(r) => window.probed = String(r.status), () => window.probed = "no response"))`)
	page.Wait("window.probed")
	return page.Eval("window.probed")
}

// basicAuthInMesh follows password hashes from a Secret to the pods' proxy.
func (b *signInBed) basicAuthInMesh() {
	wiki := b.declare("wiki", "wiki", "")
	b.pod(testbed.PodSpec{
		Cluster: "east", Node: "node2", Name: "wiki", Labels: map[string]string{"app": "wiki"}, ReadyPort: 8080,
		Command: []string{"clustermesh", "testbed", "serve", "--name", "wiki"},
	})
	b.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "client", Command: []string{"sleep", "infinity"}})
	expect := func(user, status string) {
		b.Helper()
		b.eventually(user+" gets "+status+" in the mesh", func() string {
			out, _ := run(b.T, b.bed, "east/pod:client", "curl", "-sS", "--noproxy", "*", "--max-time", "10", "-o", "/dev/null",
				"-w", "%{http_code}", "-u", user+":pass word", "http://"+wiki+"/")
			if out == status {
				return ""
			}
			return "got " + out
		})
	}
	b.applyObjects(fmt.Sprintf(staffOnly, "ann"))
	expect("bob", "401")
	expect("ann", "200")
	b.applyObjects(fmt.Sprintf(staffOnly, "bob"))
	expect("ann", "401")
	expect("bob", "200")
}
