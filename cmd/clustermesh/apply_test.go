package main

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/observe/api"
)

const (
	serviceYAML = "{apiVersion: v1, kind: Service, metadata: {name: shop}, spec: {selector: {a: b}, ports: [{port: 80}]}}"
	denyYAML    = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny}, spec: {podSelector: {}}}"

	serviceCreated = `[{"service":{"namespace":"default","name":"shop"},"action":"created","clusterIPs":["100.64.64.1"]}]`
	denyCreated    = `[{"kind":"NetworkPolicy","namespace":"default","name":"deny","action":"created"}]`
)

func manifestFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "shop.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestApplyAndDelete(t *testing.T) {
	service := " -f " + manifestFile(t, serviceYAML+"\n---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: shop}}")
	deny := " -f " + manifestFile(t, denyYAML)
	local := " -f " + manifestFile(t, `{apiVersion: v1, kind: Namespace, metadata: {name: shop, annotations: {clustermesh.cilium.io/global: "false"}}}`)
	a := clitest.NewFakeAgent(t, map[string]string{
		"POST /v1/services": serviceCreated, "POST /v1/services/dry-run": serviceCreated,
		"POST /v1/policies": denyCreated, "POST /v1/policies/dry-run": denyCreated, "GET /v1/policies": "{}",
		"DELETE /v1/services/default/shop": "",
		"DELETE /v1/services":              `[{"service":{"namespace":"default","name":"shop"},"action":"deleted"}]`,
		"DELETE /v1/services/dry-run":      strings.Replace(serviceCreated, "created", "deleted", 1),
		"DELETE /v1/policies/dry-run":      strings.Replace(denyCreated, "created", api.NotFound, 1),
	})

	for _, tc := range []struct{ args, out, err, requested string }{
		{"service apply" + service + deny, "", `may drop a protection: use "clustermesh apply"`, ""},
		{"service apply" + service + local, "", "Namespace shop: this command would skip it", ""},
		{"gateway apply" + local, "", "would not keep it out of the mesh", ""},
		{"policy apply" + service + deny, "NetworkPolicy default/deny created\n", `"clustermesh delete": Service`, "/v1/policies"},
		{"service delete" + service + deny, "service default/shop deleted\n", `"clustermesh delete": NetworkPolicy`, "/v1/services"},
		{
			"apply" + service + deny, "NetworkPolicy default/deny created\nservice default/shop created at 100.64.64.1\n", "Kubernetes: Deployment",
			"/v1/policies/dry-run /v1/services/dry-run /v1/policies /v1/services",
		},
		{"apply --dry-run" + deny, "NetworkPolicy default/deny created (dry run)\n", "", "/v1/policies/dry-run"},
		{"apply" + deny + " -f " + manifestFile(t, strings.Replace(serviceYAML, "80", `"80"`, 1)), "", "shop.yaml:1: Service default/shop: spec.ports[0].port", ""},
		{"gateway apply" + service, "", "none of the kinds", ""},
		{"delete" + deny, "", "NetworkPolicy default/deny does not exist", "/v1/policies/dry-run"},
		{"delete" + service + deny, "service default/shop deleted\n", "deny does not exist", "/v1/services/dry-run /v1/policies/dry-run /v1/services"},
		{"service delete default/shop", "service default/shop deleted\n", "", "/v1/services/default/shop"},
	} {
		a.Requests = nil
		got := runCLI(t, map[string]string{api.SocketEnv: a.Socket}, strings.Fields(tc.args)...)

		var paths []string
		for _, request := range a.Requests {
			path, _, _ := strings.Cut(strings.Fields(request)[1], "?")
			paths = append(paths, path)
		}
		if (got.code == cli.ExitOK) != (tc.out != "") || got.out != tc.out || !strings.Contains(got.err, tc.err) || strings.Join(paths, " ") != tc.requested {
			t.Errorf("%s: got %+v after %q", tc.args, got, paths)
		}
	}
}

func TestNoFlagKeepsOnlyItsLastValue(t *testing.T) {
	for _, line := range []string{"apply -f a -n one -n two", "drain --node a/b --node=a/c", "connect --context a --to b --peer-context c", "version -o json -oyaml"} {
		if got := runCLI(t, nil, strings.Fields(line)...); got.code != cli.ExitUsage || !strings.Contains(got.err, "takes one value") {
			t.Errorf("%s: got %+v", line, got)
		}
	}

	if got := runCLI(t, nil, "version", "-o", "json", "--output", "json"); got.code != cli.ExitOK || !strings.Contains(got.out, `"version"`) {
		t.Errorf("the same value twice: got %+v", got)
	}
}

func TestDurationsMayHaveDays(t *testing.T) {
	a := clitest.NewFakeAgent(t, nil)
	runCLI(t, nil, "token", "create", "--ttl", "1d", "--socket", a.Socket)
	inDays := a.Requests

	a.Requests = nil
	runCLI(t, nil, "token", "create", "--ttl", "24h", "--socket", a.Socket)
	if len(inDays) != 1 || inDays[0] != a.Requests[0] {
		t.Errorf("1d requests %q, and 24h %q", inDays, a.Requests)
	}
}

func TestInterruptEndsAReadOfStdin(t *testing.T) {
	a := clitest.NewFakeAgent(t, nil)

	for _, line := range []string{
		"apply -f -", "delete -f -", "gateway check -f -", "migrate check -f -", "policy try -f -", "policy suggest -n a -f -",
		"service expose -f -", "kvstore restore -",
	} {
		var errs bytes.Buffer
		e := clitest.NewEnv(io.Discard, &errs, map[string]string{api.SocketEnv: a.Socket})
		stdin, writer := io.Pipe()
		e.In = stdin

		ctx, interrupt := context.WithCancel(t.Context())
		go func() {
			io.WriteString(writer, " ") // It returns once the command reads.
			interrupt()
		}()

		if code := run(ctx, e, strings.Fields(line)); code != cli.ExitInterrupted {
			t.Errorf("%s: exit code %d: %s", line, code, &errs)
		}
		writer.Close()
	}
}
