package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/clitest"
	"causeway/internal/problem"
	"causeway/observe/api"
)

func TestUIServesUntilInterrupted(t *testing.T) {
	socket := clitest.ServeAgent(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != api.PathStatus {
			http.NotFound(w, r)
			return
		}
		status := api.Status{Cluster: "east", Node: "node1"}
		status.AddProblems(api.Problem{ID: problem.Etcd, Message: "etcd is full"})
		api.Answer(w, status, nil)
	}))
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out, stdout := io.Pipe()
	code := make(chan int, 1)
	go func() {
		defer stdout.Close()
		code <- run(ctx, clitest.NewEnv(stdout, stdout, nil), []string{"ui", "--socket", socket, "--listen", "127.0.0.1:0"})
	}()
	line, _ := bufio.NewReader(out).ReadString('\n')
	resp, err := http.Get(strings.TrimSpace(strings.TrimPrefix(line, "The UI is at ")))
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	page, _ := io.ReadAll(resp.Body)
	resp.Body.Close()
	for _, want := range []string{"etcd is full", "clustermesh status --verbose --socket " + socket} {
		if !strings.Contains(string(page), want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	interrupt()
	if got := <-code; got != cli.ExitOK {
		t.Errorf("exit code %d after Ctrl-C, want 0", got)
	}
}

func TestUIRejectsBadFlags(t *testing.T) {
	for command, want := range map[string]string{
		"ui --listen 0.0.0.0:0":        "not a loopback address",
		"demo --ui --listen 0.0.0.0:0": "not a loopback address",
		"demo --ui -o json":            "--output does not apply",
		"demo --listen 127.0.0.1:0":    "needs --ui",
	} {
		var errs strings.Builder
		if code := run(t.Context(), clitest.NewEnv(io.Discard, &errs, nil), strings.Fields(command)); code != cli.ExitUsage || !strings.Contains(errs.String(), want) {
			t.Errorf("%s: got exit code %d and %q, want 2 and %q", command, code, errs.String(), want)
		}
	}
}
