package realnodes

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/ports"
	"causeway/testbed/internal/kubeadm"
)

// healthChecked makes each agent listen on port 31999.
const healthChecked = `{apiVersion: v1, kind: Service, metadata: {name: edge}, spec: {
  type: LoadBalancer, externalTrafficPolicy: Local, healthCheckNodePort: 31999, selector: {app: edge}, ports: [{port: 80}]}}`

// TestClusterStatus has a fault that only the last of three nodes sees: another process has
// the port of a Service's health checks.
func TestClusterStatus(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east", Nodes: 3, KubeProxy: "none"})
	b.install(map[string]string{"east": ""})
	b.awaitHealthy()

	b.background("east-3", "env", "NAME=squatter", "workload", "serve", "31999")
	b.eventually("the process on east-3", func() error {
		_, err := kubeadm.Output(b.command("east-3", "bash", "-c", "echo >/dev/tcp/127.0.0.1/31999"))
		return err
	})
	b.must(b.Apply(t.Context(), "east", healthChecked))

	b.part("ten times the same", func(b bed) {
		first := awaitStatus(b, 1, `^east: problems\n  - cannot serve health checks .* \(reported by east/east-3\) \[listen-failed\]\n\n`)
		b.t.Log(first)
		for range 10 {
			if lead, code := leadOfStatus(b); lead != first || code != 1 {
				b.t.Errorf("exit code %d:\n%s", code, lead)
			}
		}
	})

	b.part("whichever node is asked", func(b bed) {
		for _, n := range b.Nodes("east") {
			pod := b.kubectl("east", "-n", "causeway-system", "get", "pods", "-o", "name",
				"-l", "app.kubernetes.io/component=agent", "--field-selector", "spec.nodeName="+n.Name)
			out := b.kubectl("east", "-n", "causeway-system", "exec", strings.TrimSpace(pod), "-c", "agent", "--",
				"clustermesh", "top", "-o", "json")

			var top struct{ Problems []string }
			b.must(json.Unmarshal([]byte(out), &top))
			if len(top.Problems) != 1 || !strings.HasSuffix(top.Problems[0], "(reported by east/east-3)") {
				b.t.Errorf("top on %s has the problems %q", n.Name, top.Problems)
			}
		}
	})

	b.part("one node", func(b bed) {
		awaitStatus(b, 0, `^east/east-1: ok\n`, "--node", "east-1")
		awaitStatus(b, 1, `^east/east-3: problems\n`, "--node", "east-3")
	})

	b.part("a node that does not answer", func(b bed) {
		b.kubectl("east", "delete", "service", "edge")
		awaitStatus(b, 0, `^east: ok\n\n.*3 of 3 nodes answered`)

		// Both directions are closed, because the CLI may ask any of the three.
		b.run("east-2", "nft", fmt.Sprintf(`table inet quiet {
			chain in { type filter hook input priority 0; tcp dport %[1]d drop; }
			chain out { type filter hook output priority 0; tcp dport %[1]d drop; }
		}`, ports.Peering))
		b.t.Log(awaitStatus(b, 1, `^east: unknown\n  - the state of east/east-\d.* is unknown.*\[state-unknown\]\n`))

		out := b.run("workstation", "sh", "-c", "clustermesh service list --context east 2>&1")
		if !strings.Contains(out, "warning: the shares and errors of east/east-") {
			b.t.Errorf("service list does not name the node:\n%s", out)
		}
	})
}

// age is what passing time changes in a status.
var age = regexp.MustCompile(`for \d\S*: `)

// leadOfStatus returns the first lines of east's status, without ages, and the exit code.
func leadOfStatus(b bed, flags ...string) (string, int) {
	out, err := b.command("workstation", slices.Concat([]string{"clustermesh", "status", "--context", "east"}, flags)...).Output()
	code := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	} else {
		b.must(err)
	}

	lines := strings.SplitAfter(age.ReplaceAllString(string(out), ""), "\n")
	return strings.Join(lines[:min(len(lines), 4)], ""), code
}

func awaitStatus(b bed, wantCode int, pattern string, flags ...string) (lead string) {
	b.t.Helper()
	b.eventually("a status like "+pattern, func() error {
		var code int
		lead, code = leadOfStatus(b, flags...)
		if code != wantCode || !regexp.MustCompile(pattern).MatchString(lead) {
			return fmt.Errorf("exit code %d:\n%s", code, lead)
		}
		return nil
	})
	return lead
}
