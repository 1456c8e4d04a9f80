package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// appliedGateway takes the Gateway's address, and a certificate and its key.
const appliedGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  addresses: [{value: %s}]
  listeners:
  - {name: http, protocol: HTTP, port: 80}
  - {name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: tls}]}}
---
{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: %q, tls.key: %q}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: web}]
  hostnames: [shop.example]
  rules: [{backendRefs: [{name: east, port: 80, weight: 3}, {name: west, port: 80, weight: 1}]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: blog
  annotations: {nginx.ingress.kubernetes.io/rewrite-target: /$2}
spec:
  tls: [{hosts: [blog.example], secretName: tls}]
  rules:
  - host: blog.example
    http: {paths: [{path: "/blog(/|$)(.*)", pathType: ImplementationSpecific, backend: {service: {name: west, port: {number: 80}}}}]}
`

// applyBed is two clusters, each with a global Service of its own name that the
// other does not declare.
type applyBed struct {
	*mesh
	caFile string
}

// A cluster without Kubernetes serves a Gateway at an announced address, and an
// Ingress on its nodes, to an external host: the machine that runs its etcd.
func TestGatewayApply(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := newApplyBed(t)
	ca, err := pki.NewAuthority("sites", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair, err := ca.Issue(pki.Request{User: "sites", Server: true, Hosts: []string{"shop.example", "blog.example"}}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	bedtest.WriteFile(t, b.caFile, string(ca.CertPEM()))
	east, _ := clusterOf(mustState(t, b.bed), "east")
	node := east.Nodes[1].Address
	unused := node.As4()
	unused[3] = 200
	vip := netip.AddrFrom4(unused)
	manifest := fmt.Sprintf(appliedGateway, vip, pair.Cert, pair.Key)
	b.gateway(manifest, "apply", "-f", "-")

	b.await(vip, "http://shop.example/", "200 1.1", `"servedBy":"west"`)
	b.await(vip, "https://shop.example/", "200 2", `"servedBy":"east"`, `"X-Forwarded-For":["`+east.KVStore.Address.String())
	b.await(vip, "http://other.example/", "404")
	b.await(node, "https://blog.example/blog/post", "200 2", `"servedBy":"west"`, `"path":"/post"`)
	b.await(node, "http://blog.example/blog/post", "308 1.1 https://blog.example/blog/post")
	// The share of a random split is within 6.5 standard deviations of this.
	out := b.curl(vip, "https://shop.example/?[1-400]")
	if local, remote := strings.Count(out, `"servedBy":"east"`), strings.Count(out, `"servedBy":"west"`); local+remote != 400 || remote < 44 || remote > 156 {
		t.Errorf("east served %d and west %d of 400 requests, want 3 to 1", local, remote)
	}

	b.eventually("gateway list", func() string {
		if list := b.gateway("", "list"); !containsEach(list, "Gateway/default/web", vip.String(), "443/HTTPS", "default/shop", "IngressClass/causeway", "nodes", "default/blog") || strings.Contains(list, "Problems") {
			return list
		}
		return ""
	})
	explained := b.gateway("", "explain", "https://shop.example/cart")
	if !containsEach(explained, "forwarded to a backend", "Secret/default/tls", "HTTPRoute/default/shop", "default/east:http, weight 3", "west IPv4: 1 ready") {
		t.Errorf("gateway explain:\n%s", explained)
	}
	var backup api.Backup
	text, err := b.cli("kvstore", "backup", "-")
	if err != nil || json.Unmarshal([]byte(text), &backup) != nil {
		t.Fatalf("kvstore backup: %v", err)
	}

	b.gateway("", "delete", "httproute/shop")
	b.await(vip, "https://shop.example/", "404")
	client := b.bed.Client("east", "node2")
	defer client.Close()
	done, err := client.Restore(t.Context(), &backup, false)
	if err != nil || !strings.Contains(strings.Join(done.Notes, "\n"), "stay deleted: HTTPRoute/default/shop") {
		t.Fatalf("a restore after the route was deleted: %+v, %v", done, err)
	}
	b.await(vip, "https://shop.example/", "404")

	backup.Options.Widen = true
	if _, err := client.Restore(t.Context(), &backup, false); err != nil {
		t.Fatal(err)
	}
	b.await(vip, "https://shop.example/", "200 2")
}

func newApplyBed(t *testing.T) applyBed {
	testenv.Bed(t)
	testenv.Tools(t, "curl")
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	b := applyBed{&mesh{T: t, bed: mustUp(t, testbed.Options{Binary: binary})}, filepath.Join(t.TempDir(), "ca.crt")}
	for _, c := range []string{"east", "west"} {
		b.pod(testbed.PodSpec{
			Cluster: c, Node: "node1", Name: "server", Labels: map[string]string{"app": "shop"}, ReadyPort: 8080,
			Command: []string{"clustermesh", "testbed", "serve", "--name", c},
		})
		client := b.bed.Client(c, "node1")
		_, err := client.ApplyServices(t.Context(), []byte(strings.Replace(shop, "name: shop", "name: "+c, 1)))
		client.Close()
		if err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// gateway runs "clustermesh gateway" on east/node1, and requires it to succeed.
func (b applyBed) gateway(stdin string, args ...string) string {
	b.Helper()
	var out, errs bytes.Buffer
	code, err := b.bed.Exec(b.Context(), testbed.Target{Cluster: "east", Node: "node1"}, append([]string{"clustermesh", "gateway"}, args...),
		testbed.Stdio{In: strings.NewReader(stdin), Out: &out, Err: &errs})
	if err != nil || code != 0 {
		b.Fatalf("gateway %s: exit code %d, %v\n%s%s", args, code, err, &out, &errs)
	}
	return out.String()
}

// curl returns each body, status, HTTP version and Location that the external
// host gets from an address.
func (b applyBed) curl(at netip.Addr, url string) string {
	b.Helper()
	out, _ := run(b.T, b.bed, "east/kvstore", "curl", "-sS", "--noproxy", "*", "--max-time", "10", "--connect-timeout", "1", "--cacert", b.caFile,
		"--connect-to", "::"+at.String()+":", "-w", ` %{http_code} %{http_version} %{redirect_url}\n`, url)
	return out
}

func (b applyBed) await(at netip.Addr, url string, want ...string) {
	b.Helper()
	b.eventually(url+" at "+at.String(), func() string {
		if out := b.curl(at, url); !containsEach(out, want...) {
			return fmt.Sprintf("got %q, want %q", out, want)
		}
		return ""
	})
}

func containsEach(text string, parts ...string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}
