package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var clustersetBlock = regexp.MustCompile(`(?ms)^(clusterset\.local|in-addr\.arpa):53 .*?^\}\n`)

// forwardClusterset turns off CoreDNS's multicluster support, and adds the
// manual's server block.
func (k *kube) forwardClusterset(cluster string) {
	k.Helper()
	k.addServerBlocks(cluster, -1)
}

// addServerBlocks adds the manual's first n blocks to CoreDNS, or all if n is negative.
func (k *kube) addServerBlocks(cluster string, n int) {
	k.Helper()
	system := func(args ...string) string {
		return k.kubectl(append([]string{"--context", cluster, "-n", "kube-system"}, args...)...)
	}
	ip := k.kubectl("--context", cluster, "-n", "causeway-system", "get", "service", "causeway-dns", "-o", "jsonpath={.spec.clusterIP}")
	block := strings.Join(clustersetBlock.FindAllString(readPage(k.T, "../../docs/use/share.md"), n), "")
	corefile := strings.NewReplacer("multicluster clusterset.local", "", " clusterset.local", "").Replace(system("get", "configmap", "coredns", "-o", "jsonpath={.data.Corefile}"))
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"Corefile": corefile + "\n" + strings.ReplaceAll(block, "10.96.0.53", ip)}})
	if err != nil || block == "" {
		k.Fatalf("the manual's server block is %q: %v", block, err)
	}
	system("patch", "configmap", "coredns", "-p", string(patch))
	system("rollout", "restart", "deployment/coredns")
	system("rollout", "status", "deployment/coredns", inTime)
}

const exportedCart = `
apiVersion: v1
kind: Service
metadata: {name: cart}
spec:
  selector: {probe-cluster: west}
  ipFamilyPolicy: RequireDualStack
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: cart}
`

var dnsStatus = regexp.MustCompile(`status: (\w+)`)

// wantClustersetRecords checks the DNS records that the connectivity test omits,
// in a namespace that it has kept in east.
func (k *kube) wantClustersetRecords(namespace string) {
	k.Helper()
	if _, err := k.try(exportedCart, "--context", "west", "-n", namespace, "apply", "-f", "-"); err != nil {
		k.Fatal(err)
	}
	var ips []string
	k.eventually("the import has addresses", func() string {
		out, err := k.try("", "--context", "east", "-n", namespace, "get", "serviceimport", "cart", "-o", "jsonpath={.spec.ips[*]}")
		ips = strings.Fields(out)
		if len(ips) != 2 {
			return fmt.Sprint(out, err)
		}
		return ""
	})
	server := k.kubectl("--context", "east", "-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[0].status.podIP}")
	suffix := "." + namespace + ".svc.clusterset.local."
	for _, tt := range []struct{ rrtype, name, want string }{
		{"A", "cart", ips[0]},
		{"AAAA", "cart", ips[1]},
		{"SRV", "_http._tcp.cart", "0 1 80 cart"},
		{"SRV", "_http._tcp.export-west", "0 1 8080 west-a.west.export-west, 0 1 8080 west-b.west.export-west"},
		{"A", "west.cart", "NXDOMAIN"},
		{"A", "west-a.east.export-west", "NXDOMAIN"},
		{"A", "l4-west", "NXDOMAIN"}, // global, but not exported
	} {
		k.eventually(tt.rrtype+" "+tt.name, func() string {
			out, _ := run(k.T, k.bed, "east/node1", "dig", "@"+server, "+short", tt.name+suffix, tt.rrtype)
			lines := strings.Split(strings.ReplaceAll(strings.TrimSpace(out), suffix, ""), "\n")
			slices.Sort(lines)
			got := strings.Join(lines, ", ")
			if got == "" {
				out, _ = run(k.T, k.bed, "east/node1", "dig", "@"+server, tt.name+suffix, tt.rrtype)
				got = strings.TrimPrefix(dnsStatus.FindString(out), "status: ")
			}
			if got != tt.want {
				return fmt.Sprintf("got %q, want %q", got, tt.want)
			}
			return ""
		})
	}
}
