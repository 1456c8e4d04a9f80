package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/gatewaycheck"
)

func TestGatewayCheckCommand(t *testing.T) {
	file := func(annotation string) string {
		name := filepath.Join(t.TempDir(), "shop.yaml")
		if err := os.WriteFile(name, fmt.Appendf(nil, `{apiVersion: networking.k8s.io/v1, kind: Ingress,
			metadata: {name: shop, annotations: {nginx.ingress.kubernetes.io/%s}},
			spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}}`,
			annotation), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	differs := file("limit-rate: '10'")
	closed := file("configuration-snippet: 'deny all;'")
	for _, tc := range []struct {
		args []string
		code int
		want []string
	}{
		{[]string{"-f", file("proxy-buffering: 'on'"), "--strict"}, cli.ExitOK, []string{"default/web", "works 1"}},
		{[]string{"-f", differs, "-n", "shop"}, cli.ExitOK, []string{"shop  nginx  differs", "no replacement"}},
		{[]string{"-f", differs, "--strict"}, cli.ExitFailed, []string{"Summary: differs 1"}},
		{[]string{"-f", closed}, cli.ExitFailed, []string{"shop.yaml:1)\n  closed: annotation", "allowlist-source-range"}},
		{[]string{"-f", "-"}, cli.ExitFailed, []string{"Not checked:\n  stdin: it has no Kubernetes objects"}},
		{[]string{"-f", closed, "--context", "east"}, cli.ExitUsage, []string{"instead of a cluster"}},
		{[]string{"--kubeconfig", closed + ".missing"}, cli.ExitUsage, []string{"or check files with -f"}},
	} {
		got := runCLI(t, nil, append([]string{"gateway", "check"}, tc.args...)...)
		for _, want := range tc.want {
			if got.code != tc.code || !strings.Contains(got.out+got.err, want) {
				t.Errorf("%v: got %+v, want the code %d and %q", tc.args, got, tc.code, want)
			}
		}
	}
	got := runCLI(t, map[string]string{cli.ContextEnv: "east"}, "gateway", "check", "-f", closed, "-o", "json")
	var report gatewaycheck.Report
	if err := json.Unmarshal([]byte(got.out), &report); err != nil || report.Summary[gatewaycheck.Closed] != 1 {
		t.Errorf("got %+v and %v", got, err)
	}
}
