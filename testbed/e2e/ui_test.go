package e2e

import (
	"bufio"
	"bytes"
	"io"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/browser"
	"causeway/testbed"
)

// startUI runs a command that serves the UI, and returns its URL. stop sends
// SIGTERM and expects exit code 0.
func startUI(t *testing.T, args ...string) (url string, stop func()) {
	t.Helper()
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	var stderr bytes.Buffer
	cmd := exec.Command(binary, append(args, "--listen", "127.0.0.1:0")...)
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports an early exit.
		_, _ = io.Copy(io.Discard, out)
		if err := cmd.Wait(); err != nil {
			t.Errorf("%v: %v\n%s", args, err, &stderr)
		}
	})
	t.Cleanup(stop)
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if url, ok := strings.CutPrefix(lines.Text(), "The UI is at "); ok {
			return url, stop
		}
	}
	t.Fatalf("%v printed no URL", args)
	return "", nil
}

// TestUI uses the mesh of "demo --ui", whose UI queries all clusters, and a
// second UI that queries only one agent.
func TestUI(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Measures(t)
	testenv.Bed(t)
	testenv.Tools(t, "chromium")
	dir := dirs.New(t)
	all, stopDemo := startUI(t, "demo", "--ui", "--dir", dir)
	west, stopWest := startUI(t, "ui", "--node", "west/node1", "--dir", dir)
	bed, err := testbed.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	p := browser.Start(t)

	p.Open(all + "map")
	for _, text := range []string{"frontend → catalog", "req/s", "conn/s", "errors", "denied"} {
		p.WaitText("#map", text)
	}
	p.Open(all + "flows?from-cluster=east&to-cluster=west&kind=connection")
	p.WaitText("#content", "closed")
	p.Open(all + "service?name=shop/catalog")
	p.WaitText("#clients", "shop/frontend")

	// One click leads from the first screen to the policy, also if it is a peer's.
	for url, rules := range map[string]string{all: "app=payments", west: "does not share"} {
		p.Open(url)
		p.Click("#drops .policy-link")
		p.WaitText("h1", "bank/ledger")
		p.WaitText("#rules", rules)
		p.WaitText("#denials", "ops/scanner")
		p.WaitText("#explanation", "isolated by NetworkPolicy bank/ledger")
	}

	p.Open(west)
	p.WaitText("h1", "Traffic to bank/ledger is denied") // The demo's only problem that west sees.
	p.Eval("window.loadedOnce = true")
	kill := func(v testbed.Victim) {
		if err := bed.Kill(t.Context(), v); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	kill(testbed.Victim{Kind: "cluster", Cluster: "east"})
	p.WaitText("h1", "east is unreachable")
	promiseWithin(t, "the web UI shows a dead cluster", time.Since(began), 5*time.Second)
	p.WaitText("#troubled", "shop/checkout is down: east is unreachable")
	p.WaitText(".timeline", "is down: east is unreachable") // An outage of a few seconds would be no event.

	if err := bed.Start(t.Context(), testbed.Victim{Kind: "cluster", Cluster: "east"}); err != nil {
		t.Fatal(err)
	}
	p.WaitText("#health", "6 of 6 nodes up")
	if p.Eval("window.loadedOnce") != "true" {
		t.Error("the page was reloaded during the outage")
	}

	// A page that is first opened afterwards still tells the story.
	p.Open(west + "service?name=shop/checkout")
	p.WaitText("#history .timeline", "shop/checkout is served by east again")
	p.WaitText("#history .timeline", "shop/checkout is down: east is unreachable")
	p.Wait(`document.querySelector("#chart-traffic path") && document.querySelector("#chart-errors .mark")`)
	p.WaitText("#history .gaps", "started later: east/node1")
	p.Open(west)
	p.Eval("window.loadedOnce = true")

	// West reaches both sides of this partition.
	if err := bed.Partition(t.Context(), testbed.Partition{A: "east", B: "north", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	p.WaitText("h1", "east and north cannot reach each other")
	p.Wait(`document.querySelectorAll(".topology line.bad").length === 1`)
	if err := bed.Heal(t.Context(), "east", "north"); err != nil {
		t.Fatal(err)
	}
	p.Wait(`!document.querySelector(".topology line.bad")`)

	kill(testbed.Victim{Kind: "agent", Cluster: "west", Node: "node1"})
	p.WaitText("#agents", "west/node2")
	if err := bed.Start(t.Context(), testbed.Victim{Kind: "agent", Cluster: "west", Node: "node1"}); err != nil {
		t.Fatal(err)
	}
	p.WaitText("#agents", "west/node1")
	if p.Eval("window.loadedOnce") != "true" {
		t.Error("the page was reloaded")
	}
	if messages := p.Console(); len(messages) > 0 {
		t.Errorf("console: %q", messages)
	}
	stopWest()
	p.Wait(`!document.getElementById("offline").hidden`)
	stopDemo()
	dirs.WantNothing(t, dir)
}
