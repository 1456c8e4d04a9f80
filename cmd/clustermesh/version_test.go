package main

import (
	"bytes"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/internal/version"
)

func TestOldAgentGivesOnlyItsBundle(t *testing.T) {
	a := clitest.NewFakeAgent(t, map[string]string{
		"GET /v1/status": `{"version":"0.5.0","cluster":"east","node":"node1"}`,
		"GET /v1/nodes":  `[{"cluster":"east","name":"node1"}]`,
		"GET /v1/bundle": "a tar",
		"POST /v1/drain": "{}",
	})
	runChecked := func(command string) result {
		var out, errs bytes.Buffer
		e := clitest.NewEnv(&out, &errs, nil)
		e.Connect = cli.LocalClient
		code := run(t.Context(), e, append(strings.Fields(command), "--socket", a.Socket))
		return result{code, out.String(), errs.String()}
	}

	for _, command := range []string{"status", "status --wait=1h", "node list", "drain", "observe", "events"} {
		got := runChecked(command)
		if got.code != cli.ExitFailed || !strings.Contains(got.err, "install "+version.Previous+" there first") {
			t.Errorf("%s: %+v", command, got)
		}
	}
	if len(a.Requests) > 0 {
		t.Errorf("the agent got changes: %q", a.Requests)
	}

	t.Chdir(t.TempDir())
	for _, command := range []string{"version", "bundle --output -", "bundle --all-nodes"} {
		if got := runChecked(command); got.code != cli.ExitOK {
			t.Errorf("%s: %+v", command, got)
		}
	}
}
