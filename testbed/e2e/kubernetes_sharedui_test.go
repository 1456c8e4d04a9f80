package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/testbed"
)

// teamObjects is a namespace whose client calls its server and the other team's. The
// server admits only its own namespace and the gateway.
const teamObjects = `
{apiVersion: v1, kind: Namespace, metadata: {name: TEAM}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: readers, namespace: TEAM}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [READER, {kind: ServiceAccount, name: default, namespace: TEAM}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: SERVER, namespace: TEAM}
spec:
  selector: {matchLabels: {app: SERVER}}
  template:
    metadata: {labels: {app: SERVER}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: e2e-test-images/agnhost:2.53, args: [netexec]}]
---
apiVersion: v1
kind: Service
metadata: {name: SERVER, namespace: TEAM, annotations: {service.cilium.io/global: "true"}}
spec: {selector: {app: SERVER}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: CLIENT, namespace: TEAM}
spec:
  selector: {matchLabels: {app: CLIENT}}
  template:
    metadata: {labels: {app: CLIENT}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: client
        image: busybox
        command: [sh, -c, "while sleep 2; do curl -s -m 1 http://SERVER/hostname http://OTHER/hostname; done"]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: SERVER, namespace: TEAM}
spec:
  podSelector: {matchLabels: {app: SERVER}}
  ingress: [{from: [{podSelector: {}}, {namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}}]}]
`

const sharedGateway = `
{apiVersion: v1, kind: Namespace, metadata: {name: platform}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: frontdoor, namespace: platform}
spec:
  gatewayClassName: causeway
  addresses: [{value: 198.19.1.10}]
  listeners: [{name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}]
`

const sharedRoute = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %[2]s, namespace: %[1]s}
spec:
  parentRefs: [{name: frontdoor, namespace: platform}]
  rules: [{matches: [{path: {value: /%[3]s}}], backendRefs: [{name: %[2]s, port: 80}]}]
`

// ssoObjects is nginx, which takes the user from cookies in place of a login, and a
// pod beside it that is no trusted proxy.
const ssoObjects = `
{apiVersion: v1, kind: Namespace, metadata: {name: sso}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: nginx, namespace: sso}
data:
  nginx.conf: |
    daemon off; master_process off; pid /dev/shm/causeway-test-nginx.pid; error_log stderr;
    events {}
    http {
      access_log off; proxy_buffering off;
      server {
        listen 8081; listen [::]:8081;
        location = /login {
          add_header Set-Cookie user=$arg_user; add_header Set-Cookie groups=$arg_groups;
          absolute_redirect off; return 302 /causeway/;
        }
        location /causeway/ {
          proxy_pass http://UPSTREAM;
          proxy_set_header X-Forwarded-User $cookie_user;
          proxy_set_header X-Forwarded-Groups $cookie_groups;
        }
      }
    }
---
apiVersion: v1
kind: Service
metadata: {name: proxy-pods, namespace: sso}
spec: {clusterIP: None, ipFamilyPolicy: PreferDualStack, selector: {app: proxy}, ports: [{port: 8081}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy, namespace: sso}
spec:
  selector: {matchLabels: {app: proxy}}
  template:
    metadata: {labels: {app: proxy}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: conf, configMap: {name: nginx}}]
      containers:
      - name: nginx
        image: debian
        command: [NGINX, -e, stderr, -c, /conf/nginx.conf]
        volumeMounts: [{name: conf, mountPath: /conf}]
        readinessProbe: {tcpSocket: {port: 8081}, periodSeconds: 1}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: neighbor, namespace: sso}
spec:
  selector: {matchLabels: {app: neighbor}}
  template:
    metadata: {labels: {app: neighbor}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: idle, image: e2e-test-images/agnhost:2.53}]
`

// sharedTeam is a namespace, and the user who may read it.
type sharedTeam struct {
	namespace, client, server string
	user, group               string
	// hidden matches the names of all other namespaces and their objects.
	hidden *regexp.Regexp
}

var sharedTeams = [2]sharedTeam{
	{"shop", "storefront", "basket", "alice", "", regexp.MustCompile(`payments|ledger|billing|` + otherNames)},
	{"payments", "billing", "ledger", "bob", "finance", regexp.MustCompile(`shop|basket|storefront|` + otherNames)},
}

const otherNames = `platform|frontdoor|kube-system|coredns|causeway-system|causeway-ui|neighbor`

type sharedUI struct {
	*kube
	// proxy is nginx's URL on this machine, and service the UI's address for pods.
	proxy, service string
}

func installSharedUI(t *testing.T, o testbed.Options, flags ...string) sharedUI {
	testenv.Tools(t, "nginx", "curl")
	nginx, _ := exec.LookPath("nginx")
	o.Clusters = []string{"east"}
	o.Bare = true
	s := sharedUI{kube: ownKubernetes(t, o)}
	s.must(append([]string{
		"install", "--context", "east", "--etcd-members", "1", "--controller-replicas", "1", "--hubble-service",
		"--ui", "--ui-base-path", "/causeway/", "--ui-allow-namespaces", "sso", "--ui-trusted-proxies", "proxy-pods.sso.svc",
		"--ui-groups-header", "X-Forwarded-Groups", "--ui-observers", "system:authenticated",
	}, flags...)...)
	for i, team := range sharedTeams {
		reader := "{kind: User, name: " + team.user + "}"
		other := sharedTeams[1-i]
		if team.group != "" {
			reader = "{kind: Group, name: " + team.group + "}"
		}
		s.create(strings.NewReplacer("TEAM", team.namespace, "SERVER", team.server, "CLIENT", team.client, "READER", reader,
			"OTHER", other.server+"."+other.namespace).Replace(teamObjects))
	}
	s.kubectl("create", "clusterrolebinding", "carol", "--clusterrole", "view", "--user", "carol")
	// The last IP is in the cluster's second family.
	s.service = net.JoinHostPort(s.system("east", "get", "service", "causeway-ui", "-o", "jsonpath={.spec.clusterIPs[-1]}"), "80")
	s.create(strings.NewReplacer("UPSTREAM", s.service, "NGINX", nginx).Replace(ssoObjects))
	s.kubectl("wait", "deployments", "--all", "-A", "--for", "condition=Available", inTime)
	s.proxy = "http://" + s.listening([]string{
		filepath.Join(s.bed.BinDir(), "kubectl"), "-n", "sso", "port-forward", "--address", "127.0.0.1", "deployment/proxy", ":8081",
	})
	s.pageHas(s.proxy+"/causeway/", "Unauthorized")
	return s
}

// subtest gives run a sharedUI that reports to the subtest.
func (s sharedUI) subtest(name string, run func(sharedUI)) {
	s.Run(name, func(t *testing.T) { run(sharedUI{&kube{T: t, bed: s.bed}, s.proxy, s.service}) })
}

// Two users see different namespaces through nginx, in Chromium. With $RESULTS, it
// saves a screenshot of every page.
func TestKubernetesSharedUI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Tools(t, "chromium")
	s := installSharedUI(t, testbed.Options{Nodes: 2}, "--gateway", "--address-pool", "198.19.1.8/29", "--ui-allow-gateways")
	s.create(sharedGateway)
	s.create(fmt.Sprintf(sharedRoute, "causeway-system", "causeway-ui", "causeway"))
	for _, team := range sharedTeams {
		s.create(fmt.Sprintf(sharedRoute, team.namespace, team.server, team.server))
	}
	s.subtest("our gateway and a token", sharedUI.checkGateway)
	s.subtest("browser", sharedUI.checkPages)
	s.subtest("other pods", func(s sharedUI) {
		s.checkForgery()
		out, err := s.try("", "-n", "shop", "exec", "deployment/storefront", "--", "curl", "-sS", "-m", "3", s.service+"/causeway/")
		if err == nil || !strings.Contains(err.Error(), "imed out") {
			s.Errorf("a pod in another namespace: %v: %s", err, out)
		}
	})
	s.subtest("observe", sharedUI.checkObserve)
	s.subtest("hubble", sharedUI.checkHubble)
	s.subtest("revocation", func(s sharedUI) {
		s.kubectl("-n", "shop", "delete", "rolebinding", "readers")
		s.awaitOutput(func() (string, error) { return s.fetch("alice", "/flows") }, "may not list pods in any namespace")
	})
	s.subtest("removal", func(s sharedUI) {
		for line := range strings.Lines(s.must("upgrade", "--context", "east", "-o", "wide")) {
			if regexp.MustCompile(`^(created|configured|deleted) .*(causeway-(ui|observer|agent)|hubble)`).MatchString(line) {
				s.Errorf("an upgrade without flags: %s", line)
			}
		}
		s.must("upgrade", "--context", "east", "--ui=false", "--hubble-service=false", "--wait=false")
		s.checkRemoved()
	})
}

func TestKubernetesSharedUIChainedOnIPv6(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	parallel(t)
	s := installSharedUI(t, testbed.Options{Nodes: 1, Network: testbed.NetworkChained, Underlay: testbed.UnderlayIPv6},
		"--mode", "chained", "--node-credentials=false")
	s.subtest("pages", func(s sharedUI) {
		s.awaitOutput(func() (string, error) { return s.fetch("alice", "/flows") }, "storefront", "other namespaces")
		page, _ := s.fetch("alice", "/flows")
		s.hides(sharedTeams[0], "/flows", page)
	})
	s.subtest("other pods", sharedUI.checkForgery)
	s.subtest("observe", sharedUI.checkObserve)
	s.subtest("hubble", sharedUI.checkHubble)
	s.must("uninstall", "--context", "east", "--yes")
	s.checkRemoved()
}

func (s sharedUI) fetch(user, path string) (string, error) {
	out, err := exec.CommandContext(s.Context(), "curl", "-sS", "--noproxy", "*", "-b", "user="+user, s.proxy+"/causeway"+path).
		CombinedOutput()
	return string(out), err
}

func (s sharedUI) hides(team sharedTeam, where, text string) {
	s.Helper()
	if at := team.hidden.FindStringIndex(text); at != nil {
		s.Errorf("%s sees in %s: %s", team.user, where, text[max(0, at[0]-200):min(len(text), at[1]+200)])
	}
}

func (s sharedUI) checkPages() {
	page := browser.Start(s)
	screenshot := func(user, name string) {
		if dir := os.Getenv("RESULTS"); dir != "" {
			page.Screenshot(filepath.Join(dir, "shared-ui-"+user+"-"+name+".png"))
		}
	}
	for _, team := range sharedTeams {
		look := func(name string, texts ...string) {
			for _, text := range texts {
				page.WaitText("#main", text)
			}
			page.WaitText("#viewer", team.user)
			s.hides(team, name, page.Eval("document.documentElement.outerHTML"))
			screenshot(team.user, name)
		}
		open := func(path string) {
			page.Click(`nav a[href="/causeway/` + path + `"]`)
			page.Wait(`location.pathname === "/causeway/` + path + `"`)
		}
		service := team.namespace + "/" + team.server
		page.Open(s.proxy + "/login?user=" + team.user + "&groups=" + team.group)
		look("overview", service, "other namespaces")
		open("map")
		look("map", team.client, team.server, "other namespaces")
		open("flows")
		look("flows", team.client, "denied")
		// The script keeps the page live through the proxy.
		page.Eval(`document.addEventListener("refreshed", () => { window.live = !document.body.classList.contains("offline") })`)
		page.Wait("window.live")
		open("gateways")
		look("gateways", service, "other namespaces")
		open("services")
		look("services", service)
		page.Click(`#main a[href^="/causeway/service?"]`)
		look("service", "Served from", team.client)
		open("policies")
		look("policies", service)
		page.Click(`#main a[href^="/causeway/policy?"]`)
		look("policy", "default deny", "other namespaces")
	}
	page.Open(s.proxy + "/login?user=carol")
	page.WaitText("#main", "shop/basket")
	page.WaitText("#main", "payments/ledger")
	screenshot("carol", "overview")
	if messages := page.Console(); len(messages) > 0 {
		s.Errorf("the browser's console: %q", messages)
	}
	s.awaitOutput(func() (string, error) { return s.fetch("mallory", "/") }, "may not list pods in any namespace")
}

func (s sharedUI) checkGateway() {
	curl := func(args ...string) func() (string, error) {
		return func() (string, error) {
			out, _ := run(s.T, s.bed, "world", append([]string{"curl", "-sS", "-m", "10"}, args...)...)
			return out, nil
		}
	}
	const ui = "http://198.19.1.10/causeway/services"
	s.awaitOutput(curl(ui), "Unauthorized")
	s.awaitOutput(curl("-H", "Authorization: Bearer wrong", ui), "Unauthorized")
	s.awaitOutput(curl("-H", "X-Forwarded-User: carol", ui), "not among the UI's trusted proxies")
	for _, team := range sharedTeams {
		s.awaitOutput(curl("http://198.19.1.10/"+team.server), "NOW:")
		asTeam := curl("-u", "any:"+s.kubectl("-n", team.namespace, "create", "token", "default"), ui)
		s.awaitOutput(asTeam, team.namespace+"/"+team.server)
		page, _ := asTeam()
		s.hides(team, ui, page)
	}
}

// checkForgery uses a pod that the NetworkPolicy admits, and the UI's own account.
func (s sharedUI) checkForgery() {
	s.awaitOutput(func() (string, error) {
		return s.try("", "-n", "sso", "exec", "deployment/neighbor", "--",
			"curl", "-sS", "-m", "10", "-H", "X-Forwarded-User: carol", s.service+"/causeway/")
	}, "not among the UI's trusted proxies")
	for _, right := range []string{"create pods --subresource=exec", "get secrets", "list pods", "patch configmaps"} {
		out, _ := s.try("", slices.Concat([]string{"auth", "can-i", "-n", "causeway-system"}, strings.Fields(right),
			[]string{"--as", "system:serviceaccount:causeway-system:causeway-ui"})...)
		if strings.TrimSpace(out) != "no" {
			s.Errorf("the UI may %s: %q", right, out)
		}
	}
}

// userWith returns a user whose kubeconfig has credentials as kubectl's flags give them.
func (s sharedUI) userWith(credentials ...string) *person {
	p := &person{s.kube, filepath.Join(s.TempDir(), "kubeconfig")}
	if err := os.WriteFile(p.kubeconfig, []byte(s.kubectl("config", "view", "--raw", "--flatten")), 0o600); err != nil {
		s.Fatal(err)
	}
	s.kubectl(append([]string{"--kubeconfig", p.kubeconfig, "config", "set-credentials", "person"}, credentials...)...)
	s.kubectl("--kubeconfig", p.kubeconfig, "config", "set-context", "east", "--user", "person")
	return p
}

// clientCertificate returns kubectl's flags for a certificate of the API server's CA.
func (s sharedUI) clientCertificate(user string) []string {
	base := s.bed.Internals().KubernetesPKI("east", "ca")
	cert, _ := os.ReadFile(base + ".crt")
	key, _ := os.ReadFile(base + ".key")
	ca, err := pki.ParseAuthority(cert, key)
	if err != nil {
		s.Fatal(err)
	}
	base = filepath.Join(s.TempDir(), user)
	pair, err := ca.Issue(pki.Request{User: user}, time.Now())
	if err == nil {
		err = pki.WriteFiles(base+".crt", base+".key", pair)
	}
	if err != nil {
		s.Fatal(err)
	}
	return []string{"--client-certificate", base + ".crt", "--client-key", base + ".key"}
}

func (s sharedUI) checkObserve() {
	users := []*person{
		s.userWith(s.clientCertificate("alice")...), s.userWith("--token", s.kubectl("-n", "payments", "create", "token", "default")),
	}
	for i, team := range sharedTeams {
		observe := func(args ...string) (string, error) {
			return users[i].clustermesh(append([]string{"observe", "--context", "east"}, args...)...)
		}
		s.awaitOutput(func() (string, error) { return observe() }, team.namespace+"/"+team.client, "other namespaces")
		text, _ := observe("--last", "8")
		s.Logf("%s observes:\n%s", team.namespace, text)
		all, err := observe("--all", "--raw", "-o", "json")
		s.hides(team, "observe", text+all)
		if err != nil {
			s.Error(err)
		}
		if out, err := observe("--all", "--namespace", sharedTeams[1-i].namespace); err != nil || strings.Contains(out, team.client) {
			s.Errorf("a filter for the other namespace: %v: %s", err, out)
		}
		// A stream passes the API server's proxy without waiting for its end.
		until := time.Now().Add(6 * time.Second).Format(time.RFC3339)
		if out, err := observe("--follow", "--last", "1", "--until", until); err != nil || !strings.Contains(out, team.client) {
			s.Errorf("following: %v: %s", err, out)
		}
	}
	stranger := s.userWith(s.clientCertificate("mallory")...)
	s.awaitOutput(func() (string, error) { return stranger.clustermesh("observe", "--context", "east") }, "may not list pods")
	// The service proxy would let a user send identity headers to the pages' port.
	_, err := s.try("", "--kubeconfig", users[0].kubeconfig, "get", "--raw",
		"/api/v1/namespaces/causeway-system/services/causeway-ui:http/proxy/causeway/")
	if err == nil || !strings.Contains(err.Error(), "Forbidden") {
		s.Errorf("the pages through the service proxy: %v", err)
	}
}

// checkHubble connects with the Secret and server name that Hubble UI's manifests use.
func (s sharedUI) checkHubble() {
	hubble := testenv.HubbleCLI(s)
	dir := s.TempDir()
	flags := func(secret string) []string {
		file := func(item string) string {
			name := filepath.Join(dir, secret+"-"+item)
			text := s.system("east", "get", "secret", secret, "-o", `go-template={{index .data "`+item+`" | base64decode}}`)
			if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
				s.Fatal(err)
			}
			return name
		}
		return []string{
			"--tls", "--tls-server-name", "ui.hubble-relay.cilium.io", "--tls-ca-cert-files", file("ca.crt"),
			"--tls-client-cert-file", file("tls.crt"), "--tls-client-key-file", file("tls.key"),
		}
	}
	good := flags("hubble-ui-client-certs")
	wrong := flags("causeway-ui-tls")
	through := func(ip, args string, flags []string) (string, int) {
		return run(s.T, s.bed, "east/node1",
			slices.Concat([]string{hubble}, strings.Fields(args), []string{"--server", net.JoinHostPort(ip, "443")}, flags)...)
	}
	for ip := range strings.FieldsSeq(s.system("east", "get", "service", "hubble-relay", "-o", "jsonpath={.spec.clusterIPs[*]}")) {
		for args, want := range map[string]string{
			"status": "Connected Nodes", "list nodes": "east/node1", "list namespaces": "payments",
			"observe --last 10000 --namespace shop": "shop/storefront",
		} {
			s.awaitOutput(func() (string, error) { out, _ := through(ip, args, good); return out, nil }, want)
		}
		for name, flags := range map[string][]string{"no certificate": good[:5], "the UI's certificate": wrong, "no TLS": nil} {
			if out, code := through(ip, "observe --last 1", flags); code == 0 {
				s.Errorf("with %s: %s", name, out)
			}
		}
	}
	s.awaitOutput(func() (string, error) {
		cmd := exec.CommandContext(s.Context(), hubble,
			append([]string{"status", "-P", "--port-forward-port", "0", "--kube-namespace", "causeway-system"}, good...)...)
		cmd.Env = append(os.Environ(), "KUBECONFIG="+s.bed.Kubeconfig())
		out, err := cmd.CombinedOutput()
		return string(out), err
	}, "Connected Nodes")
}

func (s sharedUI) checkRemoved() {
	left := s.system("east", "get", "-o", "name",
		"deployments,services,secrets,serviceaccounts,networkpolicies,roles,rolebindings,clusterroles,clusterrolebindings")
	if names := regexp.MustCompile(`.*/(causeway-ui|causeway-observer|hubble).*`).FindAllString(left, -1); names != nil {
		s.Errorf("left: %q", names)
	}
}
